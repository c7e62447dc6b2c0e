// `holdfast/otel`: importing it sends the metrics and spans of all clients and caches of the process to OpenTelemetry.
import { telemetry } from '../core/telemetry.js'
import { OtelObserver } from './observer.js'

// A process may load this module twice, as an ES module and as CommonJS. Only the first copy installs an observer, so
// nothing is counted twice.
telemetry.observer ??= new OtelObserver()
