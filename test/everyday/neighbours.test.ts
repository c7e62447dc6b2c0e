// Two applications with the same names share the servers. Each has its own prefix.
import { everyday } from './stage.js'
import { USUAL_STORES } from './stores.js'

everyday('neighbours', 'two tenants with the same names both work', USUAL_STORES, async (stage) => {
  await Promise.all([stage.startTwo(), stage.start({ tenant: 'blog' })])
  await stage.goesOn('blog')
})
