// Old and new processes run together with other options, and the deploy is then rolled back.
import { defineEventTests } from './deployment.js'
import { USUAL_STORES } from './stores.js'

defineEventTests(
  'changed-options',
  'two releases with other options work side by side',
  USUAL_STORES,
  async (deployment) => {
    const old = await deployment.start()
    await deployment.expectProgress()
    const changed = await deployment.start({ release: 2 })
    await deployment.expectProgressIn(changed)
    await old.stop()
    await deployment.expectProgress()
    await deployment.expectProgressIn(await deployment.start())
    await changed.stop()
  },
)
