// Finds leaks on an AbortSignal.
import { getEventListeners } from 'node:events'

/** Counts the listeners of a signal, and the derived signals that it keeps. */
export function countAbortListeners(signal: AbortSignal): number {
  const made = Object.getOwnPropertySymbols(signal).find(({ description }) => description === 'kDependantSignals')
  const { size = 0 } = (made === undefined ? undefined : (signal as never)[made]) ?? ({} as { size?: number })
  return getEventListeners(signal, 'abort').length + size
}
