// Old and new processes run together with other options, and the deploy is then rolled back.
import { everyday } from './stage.js'
import { USUAL_STORES } from './stores.js'

everyday('changed-code', 'two releases with other options work side by side', USUAL_STORES, async (stage) => {
  const old = await stage.start()
  await stage.goesOn()
  const changed = await stage.start({ release: 2 })
  await stage.worksIn(changed)
  await old.stop()
  await stage.goesOn()
  await stage.worksIn(await stage.start())
  await changed.stop()
})
