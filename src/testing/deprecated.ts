// Older names of types of `holdfast/testing`, kept so that existing programs compile.
import type { FaultyOperation } from './faulty-store.js'
import type { NetworkFaults, PlannedFault } from './simulation/index.js'

/**
 * An operation of a faulty store.
 * @deprecated Use `FaultyOperation`.
 */
export type FaultyVerb = FaultyOperation

/**
 * A fault in the plan of a simulation.
 * @deprecated The simulation is internal to Holdfast's own tests.
 */
export type Blow = PlannedFault

/**
 * The probabilities of network faults in a simulation.
 * @deprecated The simulation is internal to Holdfast's own tests.
 */
export type Weather = NetworkFaults
