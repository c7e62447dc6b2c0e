// In one process the user's functions never settle, and ignore their signals.
import { waitUntil } from '../servers/waiting.js'
import { WITHIN_MS } from './process.js'
import { everyday } from './stage.js'
import { USUAL_STORES } from './stores.js'

everyday('hung-work', 'hung work is reported, and another process takes over', USUAL_STORES, async (stage) => {
  const hung = await stage.start({ hangs: true })
  await waitUntil('hung work', () => hung.lines.some(({ type }) => type === 'hung'), WITHIN_MS)
  await stage.start()
  await stage.goesOn()
  await stage.saysSo()
  await hung.kill()
})
