// Wakes waiting callers by polling, since SQLite has no notifications. Each poll first reads `PRAGMA data_version`,
// which costs a few µs and takes no lock. That number changes when another connection commits. The poll reads the rows
// of the watched keys only if the number has changed, except that the key of a new watcher is always read once.
import type { Clock } from '../../../core/clock.js'
import { type KeyState, mayBeFree } from '../../../protocol/protocol.js'
import { PolledWatches } from '../../shared/watches/polled-watches.js'
import type { ConnectionManager } from '../driver/connection-manager.js'

export const createWatches = (connections: ConnectionManager, clock: Clock): PolledWatches =>
  new PolledWatches({
    clock,
    intervalMs: 5,
    version: () => connections.use((connection) => connection.dataVersion()),
    async poll(watched) {
      const snapshotByKey = new Map<string, { state: KeyState; nowMs: number }>()
      return watched.map(({ key, claim }) => {
        const snapshot = snapshotByKey.get(key) ?? connections.use((connection) => connection.loadKeyState(key))
        snapshotByKey.set(key, snapshot)
        return mayBeFree(snapshot.state, claim, snapshot.nowMs)
      })
    },
  })
