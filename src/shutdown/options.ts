// Validates the options of `shutdownOnSignals`, and fills in their defaults.

import { checkDuration, checkFunction, checkMethods } from '../core/checks.js'
import { InvalidArgumentError } from '../core/errors.js'
import { checkOptions } from '../core/options.js'
import type { LockMethods } from '../locks/api.js'
import { DEFAULT_DRAIN_MS } from '../locks/close.js'
import { type NodeServer, SERVER_METHODS } from './server.js'

/**
 * The hidden property under which a client exposes `drainMs`, the time that its `close` waits for running work. The
 * symbol is global, because a process can load the library twice.
 */
export const DRAIN_MS_SYMBOL: unique symbol = Symbol.for('holdfast.drainMs')

/** The default `timeoutMs` exceeds `drainMs` by this much. The usual sum fits into the 30 s that Kubernetes gives. */
const TIMEOUT_BEYOND_DRAIN_MS = 15_000

/** Options of `shutdownOnSignals`. */
export interface ShutdownOptions {
  /**
   * The client from `createLeases`. Pass it even if `close` closes it, because the limits depend on its `drainMs`.
   * A wrapper with only a `close` method fits this type, but is rejected: close the wrapper in the option `close`.
   */
  leases?: Pick<LockMethods, 'close'> | undefined
  /** A server of `node:http`, `https` or `http2`: `app.server` in Fastify, and `app.getHttpServer()` in NestJS. */
  server?: NodeServer | undefined
  /** Queue workers and your own background work. Read at the signal. Each `close` is awaited while locks still work. */
  workers?: Iterable<{ close(): unknown }> | undefined
  /** Awaited after the jobs have ended. Close records and caches here, and then your own connections. */
  close?: (() => unknown) | undefined
  /** The longest time from the signal to the exit. Default: the client's `drainMs` plus 15,000, so 25,000. */
  timeoutMs?: number | undefined
}

export interface ShutdownSettings extends Readonly<ShutdownOptions> {
  readonly drainMs: number
  readonly timeoutMs: number
}

export function resolveShutdownSettings(options: ShutdownOptions): ShutdownSettings {
  checkOptions(options, ['leases', 'server', 'workers', 'close', 'timeoutMs'])
  // Catches `shutdownOnSignals(leases)` and `shutdownOnSignals(server)`. checkOptions accepts any class instance, and
  // its `close` method would pass for the `close` option.
  if (DRAIN_MS_SYMBOL in options || 'listen' in options)
    throw new InvalidArgumentError('options', options, 'must be an object such as { leases, server }')

  const { leases, server, workers, close } = options
  // Even without `leases`, allow time to drain, because the application's `close` may close a client.
  const drainMs: unknown = leases === undefined ? DEFAULT_DRAIN_MS : Object(leases)[DRAIN_MS_SYMBOL]
  if (typeof drainMs !== 'number')
    throw new InvalidArgumentError('leases', leases, 'must be a client from createLeases')

  if (server !== undefined) {
    const expected =
      "must be Node's server, such as the result of Express's app.listen(), app.server or app.getHttpServer()"
    checkMethods('server', server, SERVER_METHODS, expected)
  }
  if (workers !== undefined) checkWorkers(workers)
  if (close !== undefined) checkFunction('close', close)

  const { timeoutMs = drainMs + TIMEOUT_BEYOND_DRAIN_MS } = options
  return { leases, server, workers, close, drainMs, timeoutMs: checkDuration('timeoutMs', timeoutMs, { min: 1 }) }
}

function checkWorkers(workers: unknown): void {
  const expected = 'must be an array, a Set or another iterable of objects with a close method'
  if (typeof workers !== 'object' || workers === null || !(Symbol.iterator in workers))
    throw new InvalidArgumentError('workers', workers, expected)

  // Reading any other iterable, such as a generator, could use it up before the signal.
  if (Array.isArray(workers) || workers instanceof Set || workers instanceof Map)
    for (const worker of workers) checkMethods('workers', worker, ['close'], expected)
}
