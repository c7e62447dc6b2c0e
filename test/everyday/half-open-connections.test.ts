// The open connections to the store's server drop every packet, and are never closed. New connections work.
import { defineEventTests } from './deployment.js'
import { USUAL_STORES } from './stores.js'

defineEventTests('half-open-connections', 'work resumes on new connections', USUAL_STORES, async (deployment) => {
  const both = await deployment.startTwo()
  deployment.storeAddress.silence()
  await deployment.expectProgressInAll(both)
  // A client that has closed its side of a connection waits for the server, and so keeps its process alive.
  deployment.storeAddress.closeHalfOpen()
})
