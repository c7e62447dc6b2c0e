// Deprecated type names of the store contract, for programs that still use them.
import type { Refused, WakeUps } from './contract.js'

/**
 * Another name for `Refused`.
 * @deprecated Use `Refused`.
 */
export type Held = Refused

/**
 * Another name for `WakeUps`.
 * @deprecated Use `WakeUps`.
 */
export type Hints = WakeUps

/**
 * A value that `watch` may yield.
 * @deprecated Yield nothing: the client ignores the values of wake-ups.
 */
export interface Turn {
  readonly token: number
}
