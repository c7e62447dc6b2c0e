// The kinds of callers and the kinds of faults in the simulation.

/**
 * The method that a simulated caller uses.
 * @deprecated The simulation is internal to Holdfast's own tests.
 */
export type Program = 'hold' | 'tryHold' | 'acquire' | 'coalesce' | 'adopt'

/**
 * A fault or an operator's action. Faults of single messages are in `NetworkFaults`.
 * @deprecated The simulation is internal to Holdfast's own tests.
 */
export type FaultKind =
  | 'pause'
  | 'crash'
  | 'sleep'
  | 'step'
  | 'cut'
  | 'mute'
  | 'close'
  | 'revoke'
  | 'force'
  | 'prune'
  | 'store-restart'
  | 'store-amnesia'
  | 'store-step'
