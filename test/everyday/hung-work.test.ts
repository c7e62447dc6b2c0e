// In one process the user's functions never settle, and ignore their signals.
import { waitUntil } from '../servers/waiting.js'
import { defineEventTests } from './deployment.js'
import { WAIT_TIMEOUT_MS } from './process.js'
import { USUAL_STORES } from './stores.js'

defineEventTests('hung-work', 'hung work is reported, and another process takes over', USUAL_STORES, async (stage) => {
  const hung = await stage.start({ hangs: true })
  await waitUntil('hung work', () => hung.lines.some(({ type }) => type === 'hung'), WAIT_TIMEOUT_MS)
  await stage.start()
  await stage.expectProgress()
  await stage.expectRequiredWarnings()
  await hung.kill()
})
