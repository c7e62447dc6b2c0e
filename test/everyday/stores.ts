// Chooses the stores on which an event is staged.
import { SOAK } from '../runner/soak.js'
import type { StoreKind } from './feature.js'

/** The stores of the full run, or the further stores that the soak adds. */
export const selectStores = (inFullRun: StoreKind[], inSoak: StoreKind[]): StoreKind[] => (SOAK ? inSoak : inFullRun)

export const USUAL_STORES = selectStores(['postgres', 'redis'], ['mysql', 'mongodb', 'etcd', 'nats', 'kubernetes'])
