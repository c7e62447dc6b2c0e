// One server of several accepts connections and never answers.
import type { RedisServer } from '../servers/redis.js'
import { now } from './feature.js'
import { everyday, TTL_MS } from './stage.js'

everyday('silent-member', 'a healthy majority serves old and new processes', ['quorum'], async (stage) => {
  const [old] = await stage.startTwo()
  await (stage.server as RedisServer).freeze()
  await stage.worksIn(await stage.start())
  await stage.goesOn(undefined, now() + TTL_MS)
  await old.stop()
})
