// @module-tag soak/everyday
// One process authenticates as a database user that no longer exists, while another has valid credentials.
import { expect } from 'vitest'
import { defineEventTests } from './deployment.js'
import { selectStores } from './stores.js'

const PASSWORD = 'marked-password'

defineEventTests(
  'changed-credentials',
  'a process that fails to authenticate prints warnings, but never its password',
  selectStores(['postgres', 'redis'], ['mysql', 'mongodb']),
  async (deployment) => {
    const [rejected] = await Promise.all([deployment.start({ user: `dropped:${PASSWORD}` }), deployment.start()])

    await deployment.expectRequiredWarnings()
    await deployment.expectProgress()
    await rejected.kill()

    expect(rejected.stderr + JSON.stringify(rejected.lines)).not.toContain(PASSWORD)
  },
)
