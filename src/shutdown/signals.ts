// Keeps one shutdown handler for each process, and starts it at the first SIGINT or SIGTERM.
import type { Clock } from '../core/clock.js'
import { warn } from '../core/warnings.js'

const SIGNALS = ['SIGINT', 'SIGTERM'] as const

/** Kept on the process under a global symbol, because hot reloads and test runners load the library again. */
const REGISTRATION: unique symbol = Symbol.for('holdfast.shutdownOnSignals')

interface Registration {
  hasStarted: boolean
  remove(): void
}

export interface NodeProcess {
  prependListener(event: string, listener: (value: unknown) => void): unknown
  removeListener(event: string, listener: (value: unknown) => void): unknown
  listenerCount(event: string): number
  exit(): void
  exitCode?: unknown
  [REGISTRATION]?: Registration
}

export interface SignalHandler {
  start(hasOtherListener: boolean): unknown
  /** Called when a later handler replaces this one. */
  discard(): void
}

export function handleSignals(process: NodeProcess, clock: Clock, handler: SignalHandler): void {
  const previousRegistration = process[REGISTRATION]
  if (previousRegistration?.hasStarted) return

  const listeners = SIGNALS.map((signal) => ({ signal, listener: () => onSignal(signal) }))
  const registration: Registration = {
    hasStarted: false,
    remove() {
      for (const { signal, listener } of listeners) process.removeListener(signal, listener)
      handler.discard()
    },
  }

  function onSignal(signal: string): void {
    if (registration.hasStarted) return // one signal can arrive twice, for example through npm
    registration.hasStarted = true
    handler.start(process.listenerCount(signal) > 1)
  }

  // Run first, because `listenerCount` would miss another listener that was added with `once` and has already run.
  for (const { signal, listener } of listeners) process.prependListener(signal, listener)
  process[REGISTRATION] = registration

  if (previousRegistration === undefined) return
  previousRegistration.remove()
  warn(clock, {
    code: 'HOLDFAST_SHUTDOWN_REPLACED',
    summary: 'shutdownOnSignals was called again, so the earlier call will close nothing',
    nextStep: 'Call it once, with everything that the process has to close',
  })
}
