// One process logs in as a user that was dropped. The other one is healthy.
import { expect } from 'vitest'
import { everyday } from './stage.js'
import { storesOf } from './stores.js'

const PASSWORD = 'marked-password'

everyday(
  'changed-credentials',
  'a refused login is reported without its password',
  storesOf(['postgres', 'redis'], ['mysql', 'mongodb']),
  async (stage) => {
    const [refused] = await Promise.all([stage.start({ user: `dropped:${PASSWORD}` }), stage.start()])
    await stage.saysSo()
    await stage.goesOn()
    await refused.kill()
    expect(refused.stderr + JSON.stringify(refused.lines)).not.toContain(PASSWORD)
  },
)
