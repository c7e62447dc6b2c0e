// The Lua scripts of the cache. `CacheBackend` in cache/backend/contract.ts specifies each operation.
//
// test/stores/redis/rendered/cache has each script as the server receives it.
//
// To review them, read lua/layout.ts for the stored keys, and then the file of an operation.
import { buildScript, type Script } from '../driver/script.js'
import { withConstantsInlined } from '../leases/lua/render.js'
import { INVALIDATE, INVALIDATE_ONE } from './lua/invalidate.js'
import { ABANDON, CLAIM, FILL } from './lua/loads.js'
import { STATUS } from './lua/status.js'
import { TAG_VERSIONS } from './lua/tags.js'
import { BEGIN_WRITE } from './lua/writes.js'

const PROBE = `
-- Succeeds if the server accepts invalidations.
local unusedKey = KEYS[1]
return redis.call('DEL', unusedKey)
`

const renderScript = (source: string): Script => buildScript(withConstantsInlined(source))

export const cacheScripts = {
  invalidateOne: renderScript(INVALIDATE_ONE),
  status: renderScript(STATUS),
  claim: renderScript(CLAIM),
  fill: renderScript(FILL),
  abandon: renderScript(ABANDON),
  tagVersions: renderScript(TAG_VERSIONS),
  beginWrite: renderScript(BEGIN_WRITE),
  invalidate: renderScript(INVALIDATE),
  probe: renderScript(PROBE),
}
