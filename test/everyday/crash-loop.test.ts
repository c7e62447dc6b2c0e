// One process starts and dies again and again. The other one is healthy.
import { defineEventTests } from './deployment.js'
import { USUAL_STORES } from './stores.js'

defineEventTests(
  'crash-loop',
  'a healthy process works beside one in a crash loop',
  USUAL_STORES,
  async (deployment) => {
    // The first crash strikes the holder of everything.
    let crashing = await deployment.start()
    await deployment.expectProgress()
    await deployment.start()
    for (let crashes = 0; crashes < 2; crashes++) {
      await crashing.kill()
      crashing = await deployment.start()
      await deployment.expectProgressIn(crashing)
    }
    await crashing.kill()
  },
)
