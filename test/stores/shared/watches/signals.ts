// Lets a test check that an operation leaves no listener on a long-lived AbortSignal.
import { getEventListeners } from 'node:events'

/** Counts the listeners of a signal, and the signals that `AbortSignal.any` has derived from it. */
export function countAbortListeners(signal: AbortSignal): number {
  // Node keeps the derived signals in a set under a private symbol.
  const symbol = Object.getOwnPropertySymbols(signal).find(({ description }) => description === 'kDependantSignals')
  const { size: derivedCount = 0 } =
    (symbol === undefined ? undefined : (signal as never)[symbol]) ?? ({} as { size?: number })
  return getEventListeners(signal, 'abort').length + derivedCount
}
