// Keeps fencing tokens rising after the record of a key is gone. A token is normally the server's time in µs. If the
// record is gone and the clock steps back, a new token could be lower than an earlier token. To prevent that, a
// separate Redis key stores a lower bound for new tokens, called the floor. Each prefix has one floor on a server, or
// one floor for each slot in a Cluster. The floor is the time of the latest grant, or the highest token that was
// derived from the server's clock. lua/next-token.ts reads and raises it.
//
// The floor can be inaccessible: its slot may be migrating, or an ACL may allow only some keys of the prefix. Acquires
// must still work then. So the script does not declare the floor in KEYS, and ignores errors when it accesses the
// floor. A node that imports the slot must not create the floor, because the migration fails if a key is on both nodes.
import { hashSlot, hashTagForSlot } from '../driver/slot.js'

/** No lease can collide with the floor's key, because lease keys cannot contain NUL. */
export function tokenFloorKey(prefix: string, recordKey: string, isClustered: boolean): string {
  if (!isClustered) return `${prefix}\0floor`

  const slot = hashSlot(recordKey)
  const floorKey = `${prefix}\0floor{${hashTagForSlot(slot)}}`
  // An unmatched brace in the prefix disables the hash tag. The floor may then be in a different slot from the record,
  // where the script cannot reach it. The empty name tells the script to work without a floor.
  return hashSlot(floorKey) === slot ? floorKey : ''
}
