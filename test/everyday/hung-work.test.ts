// In one process the user's functions never settle, and ignore their signals.
import { waitUntil } from '../servers/waiting.js'
import { defineEventTests } from './deployment.js'
import { WAIT_TIMEOUT_MS } from './process.js'
import { USUAL_STORES } from './stores.js'

defineEventTests(
  'hung-work',
  'hung work is reported, and another process takes over',
  USUAL_STORES,
  async (deployment) => {
    const hung = await deployment.start({ hangs: true })
    await waitUntil('hung work', () => hung.lines.some(({ type }) => type === 'hung'), WAIT_TIMEOUT_MS)
    await deployment.start()
    await deployment.expectProgress()
    await deployment.expectRequiredWarnings()
    await hung.kill()
  },
)
