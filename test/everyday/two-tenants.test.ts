// Two applications with the same names share the servers. Each has its own prefix.
import { defineEventTests } from './deployment.js'
import { USUAL_STORES } from './stores.js'

defineEventTests('two-tenants', 'two tenants with the same names both work', USUAL_STORES, async (deployment) => {
  await Promise.all([deployment.startTwo(), deployment.start({ tenant: 'blog' })])
  await deployment.expectProgress('blog')
})
