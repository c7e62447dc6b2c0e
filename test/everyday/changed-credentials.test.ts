// One process logs in as a user that was dropped. The other one is healthy.
import { expect } from 'vitest'
import { defineEventTests } from './deployment.js'
import { selectStores } from './stores.js'

const PASSWORD = 'marked-password'

defineEventTests(
  'changed-credentials',
  'a refused login is reported without its password',
  selectStores(['postgres', 'redis'], ['mysql', 'mongodb']),
  async (deployment) => {
    const [refused] = await Promise.all([deployment.start({ user: `dropped:${PASSWORD}` }), deployment.start()])
    await deployment.expectRequiredWarnings()
    await deployment.expectProgress()
    await refused.kill()
    expect(refused.stderr + JSON.stringify(refused.lines)).not.toContain(PASSWORD)
  },
)
