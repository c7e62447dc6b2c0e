// @module-tag alone
// @module-tag soak/everyday
// The processes are replaced one at a time, and each gets SIGTERM in the middle of its work.
import { defineEventTests } from './deployment.js'
import { USUAL_STORES } from './stores.js'

defineEventTests('rolling-deploy', 'work continues through two rolling deploys', USUAL_STORES, async (deployment) => {
  const running = await deployment.startTwo()

  // The first deploy stops processes that handle SIGTERM themselves. The second stops their replacements, which use
  // `shutdownOnSignals`.
  for (let replaced = 0; replaced < 4; replaced++) {
    running.push(await deployment.start({ usesShutdownOnSignals: true }))
    await running.shift()?.stop()
    await deployment.expectProgress()
  }
})
