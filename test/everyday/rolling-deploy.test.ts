// The processes are replaced one by one with SIGTERM, in the middle of their work, several times in a row.
import { defineEventTests } from './deployment.js'
import { USUAL_STORES } from './stores.js'

defineEventTests(
  'rolling-deploy',
  'the application works through two rolling deploys',
  USUAL_STORES,
  async (deployment) => {
    const running = await deployment.startTwo()
    for (let replaced = 0; replaced < 4; replaced++) {
      running.push(await deployment.start({ usesShutdownOnSignals: true }))
      await running.shift()?.stop()
      await deployment.expectProgress()
    }
  },
)
