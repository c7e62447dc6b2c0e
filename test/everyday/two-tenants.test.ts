// Two applications with the same names share the servers. Each has its own prefix.
import { defineEventTests } from './deployment.js'
import { USUAL_STORES } from './stores.js'

defineEventTests('two-tenants', 'two tenants with the same names both work', USUAL_STORES, async (stage) => {
  await Promise.all([stage.startTwo(), stage.start({ tenant: 'blog' })])
  await stage.expectProgress('blog')
})
