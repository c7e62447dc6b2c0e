// @module-tag soak/everyday
// In one process, the application's callbacks never settle, and ignore their abort signals.
import { waitUntil } from '../servers/waiting.js'
import { defineEventTests } from './deployment.js'
import { WAIT_TIMEOUT_MS } from './process.js'
import { USUAL_STORES } from './stores.js'

defineEventTests(
  'hung-work',
  'hung work is reported, and another process takes over',
  USUAL_STORES,
  async (deployment) => {
    // The hanging process starts alone, so that it gets the leases first.
    const hanging = await deployment.start({ hangs: true })
    await waitUntil('hung work', () => hanging.lines.some(({ type }) => type === 'hung'), WAIT_TIMEOUT_MS)

    await deployment.start()

    await deployment.expectProgress()
    await deployment.expectRequiredWarnings()
    await hanging.kill()
  },
)
