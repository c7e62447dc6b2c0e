// Chooses the stores on which an event is tested.
import { SOAK } from '../runner/soak.js'
import type { StoreKind } from './feature.js'

/** Returns the stores of the full run or, in the soak, the additional stores that the full run leaves out. */
export const selectStores = (inFullRun: StoreKind[], inSoak: StoreKind[]): StoreKind[] => (SOAK ? inSoak : inFullRun)

export const USUAL_STORES = selectStores(['postgres', 'redis'], ['mysql', 'mongodb', 'etcd', 'nats', 'kubernetes'])
