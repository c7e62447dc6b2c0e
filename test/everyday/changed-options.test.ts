// @module-tag soak/everyday
// A new release of the application changes options such as TTLs, limits and schedules. It runs alongside the old
// release and replaces it, and then the deploy is rolled back.
import { defineEventTests } from './deployment.js'
import { USUAL_STORES } from './stores.js'

defineEventTests(
  'changed-options',
  'work continues while a release with different options is deployed and rolled back',
  USUAL_STORES,
  async (deployment) => {
    const oldRelease = await deployment.start()
    await deployment.expectProgress()

    const newRelease = await deployment.start({ release: 2 })
    await deployment.expectProgressIn(newRelease)
    await oldRelease.stop()
    await deployment.expectProgress()

    const rolledBack = await deployment.start()
    await deployment.expectProgressIn(rolledBack)
    await newRelease.stop()
  },
)
