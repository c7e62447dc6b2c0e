// @module-tag soak/everyday
// Two applications share the same servers, and use the same names for their locks, tasks and caches. Only their
// prefixes keep them apart.
import { defineEventTests } from './deployment.js'
import { USUAL_STORES } from './stores.js'

defineEventTests(
  'two-tenants',
  'two tenants with the same keys but different prefixes both get their work done',
  USUAL_STORES,
  async (deployment) => {
    // `startTwo` starts the default tenant, and waits for its work.
    await Promise.all([deployment.startTwo(), deployment.start({ tenant: 'blog' })])

    await deployment.expectProgress({ tenant: 'blog' })
  },
)
