// Deletes the rows of keys that have not been used for long. The biggest deleted token is kept in the meta table, and a
// key without a row starts above it, so that tokens rise even if the server's clock was set back in the meantime.
import type { CallOptions } from '../../../protocol/contract.js'
import type { PruningOptions } from '../../shared/pruning.js'
import { DEFAULT_TIMEOUT_MS, type Server } from '../driver/server.js'

const KEYS_PER_PASS = 500

/** Prunes keys that were last used more than `olderThanMs` ago. */
export const pruningOf = (server: Server, olderThanMs: number, call?: CallOptions): PruningOptions<Uint8Array> => ({
  start: new Uint8Array(),
  keysPerPass: KEYS_PER_PASS,
  async pass(after) {
    const options = { label: 'a pruning', timeoutMs: call?.timeoutMs ?? DEFAULT_TIMEOUT_MS }
    const [rows = []] = await server.call('prune', [after, KEYS_PER_PASS, olderThanMs], options)
    const { forgotten = 0, last_key: last } = rows[0] ?? {}
    return { forgotten: Number(forgotten), last: last instanceof Uint8Array ? last : undefined }
  },
})
