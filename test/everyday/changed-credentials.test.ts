// One process logs in as a user that was dropped. The other one is healthy.
import { expect } from 'vitest'
import { defineEventTests } from './deployment.js'
import { selectStores } from './stores.js'

const PASSWORD = 'marked-password'

defineEventTests(
  'changed-credentials',
  'a refused login is reported without its password',
  selectStores(['postgres', 'redis'], ['mysql', 'mongodb']),
  async (stage) => {
    const [refused] = await Promise.all([stage.start({ user: `dropped:${PASSWORD}` }), stage.start()])
    await stage.expectRequiredWarnings()
    await stage.expectProgress()
    await refused.kill()
    expect(refused.stderr + JSON.stringify(refused.lines)).not.toContain(PASSWORD)
  },
)
