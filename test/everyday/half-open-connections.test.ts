// @module-tag soak/everyday
// All open connections to the store's server become half-open: they drop every packet, but are never closed. New
// connections work.
import { defineEventTests } from './deployment.js'
import { USUAL_STORES } from './stores.js'

defineEventTests(
  'half-open-connections',
  'every process resumes work after its connections become half-open',
  USUAL_STORES,
  async (deployment) => {
    const processes = await deployment.startTwo()

    deployment.storeAddress.silence()

    await deployment.expectProgressInAll(processes)
    // A client that has closed its side of a connection waits for the server, which would keep its process alive.
    deployment.storeAddress.closeHalfOpen()
  },
)
