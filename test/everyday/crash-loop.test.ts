// @module-tag soak/everyday
// One process is repeatedly killed and restarted, while another stays healthy.
import { defineEventTests } from './deployment.js'
import { USUAL_STORES } from './stores.js'

defineEventTests(
  'crash-loop',
  'a healthy process takes over the work of a process in a crash loop',
  USUAL_STORES,
  async (deployment) => {
    // The crashing process starts alone, so that it holds all leases when it is first killed.
    let crashing = await deployment.start()
    await deployment.expectProgress()
    await deployment.start()

    for (let crashes = 0; crashes < 2; crashes++) {
      await crashing.kill()
      crashing = await deployment.start()
      await deployment.expectProgressIn(crashing)
    }

    // The final checks then need the healthy process to run every job.
    await crashing.kill()
  },
)
