// The open connections to the store's server drop every packet, and are never closed. New connections work.
import { everyday } from './stage.js'
import { USUAL_STORES } from './stores.js'

everyday('silent-connection', 'work resumes on new connections', USUAL_STORES, async (stage) => {
  const both = await stage.startTwo()
  stage.address.silence()
  await stage.goesOnInAll(both)
  // A client that has closed its side of a connection waits for the server, and so keeps its process alive.
  stage.address.closeSilent()
})
