// Chooses the stores on which an event is staged.
import { SOAK } from '../runner/soak.js'
import type { StoreKind } from './feature.js'

/** The stores of the full run, or the further stores that the soak adds. */
export const storesOf = (inFullRun: StoreKind[], inSoak: StoreKind[]): StoreKind[] => (SOAK ? inSoak : inFullRun)

export const USUAL_STORES = storesOf(['postgres', 'redis'], ['mysql', 'mongodb', 'etcd', 'nats', 'kubernetes'])
