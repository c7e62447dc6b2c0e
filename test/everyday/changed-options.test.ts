// Old and new processes run together with other options, and the deploy is then rolled back.
import { defineEventTests } from './deployment.js'
import { USUAL_STORES } from './stores.js'

defineEventTests(
  'changed-options',
  'two releases with other options work side by side',
  USUAL_STORES,
  async (stage) => {
    const old = await stage.start()
    await stage.expectProgress()
    const changed = await stage.start({ release: 2 })
    await stage.expectProgressIn(changed)
    await old.stop()
    await stage.expectProgress()
    await stage.expectProgressIn(await stage.start())
    await changed.stop()
  },
)
