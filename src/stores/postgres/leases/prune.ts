// Deletes the rows of keys that have not been used for long. The biggest deleted token is kept in the meta table, and a
// key without a row starts above it, so that tokens rise even if the server's clock was set back in the meantime.
import type { PruningOptions } from '../../shared/pruning.js'
import type { Server } from '../driver/server.js'

const KEYS_PER_PASS = 1_000

/** Prunes keys that were last used more than `olderThanMs` ago. */
export const pruningOf = (server: Server, olderThanMs: number): PruningOptions<string> => ({
  start: '',
  keysPerPass: KEYS_PER_PASS,
  async pass(after) {
    const row = await server.call('a pruning', 'prune', [after, olderThanMs, KEYS_PER_PASS])
    const [forgotten, last] = JSON.parse(String(row?.[0])) as [number, string | null]
    return { forgotten, last: last ?? undefined }
  },
})
