// `holdfast/otel`: importing it sends the metrics and spans of all clients and caches of the process to OpenTelemetry.
import { telemetry } from '../core/telemetry.js'
import { OtelObserver } from './observer.js'

// A process that imports it both as an ES module and as CommonJS still counts everything once.
telemetry.observer ??= new OtelObserver()
