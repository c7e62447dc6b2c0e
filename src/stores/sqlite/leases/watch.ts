// Wake-ups by polling, since SQLite has no notifications. `PRAGMA data_version` costs a few µs and takes no lock, so
// each poll reads it first. The watched keys are read only after a change.
import type { Clock } from '../../../core/clock.js'
import { type KeyState, mayBeFree } from '../../../protocol/protocol.js'
import { PolledWatches } from '../../shared/watches/polled-watches.js'
import type { Connections } from '../driver/connection.js'

export const watchesOf = (connections: Connections, clock: Clock): PolledWatches =>
  new PolledWatches({
    clock,
    intervalMs: 5,
    version: () => connections.use((connection) => connection.dataVersion()),
    async poll(watched) {
      const rows = new Map<string, { state: KeyState; nowMs: number }>()
      return watched.map(({ key, claim }) => {
        const row = rows.get(key) ?? connections.use((connection) => connection.load(key))
        rows.set(key, row)
        return mayBeFree(row.state, claim, row.nowMs)
      })
    },
  })
