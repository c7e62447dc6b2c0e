// To `redisConnection`, a blocked event loop looks like a hung connection, but the commands in flight must still
// succeed. This test has its own file, because it blocks its worker.
import { expect, it } from 'vitest'
import { redisStore } from '../../../../src/stores/redis/index.js'
import { UNRESPONSIVE_AFTER_MS } from '../../../../src/stores/shared/connection-replacer.js'
import { getClientKind } from '../clients.js'
import { acquireOrThrow, HOUR_MS, makeGrant } from '../harness.js'
import { openConnection, startServer } from './recovery.js'

const blockEventLoop = (ms: number) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms)
const nextTurn = () => new Promise((resolve) => setImmediate(resolve))

it('renewals that are in flight while a job blocks the event loop for six seconds succeed', async (test) => {
  const { port } = await startServer(test)
  const renewFunctions = await Promise.all(
    ['ioredis 6', 'node-redis 6'].map(async (clientName) => {
      const store = redisStore(openConnection(() => getClientKind(clientName).create.standalone(port), test))
      const grant = makeGrant(clientName, 'a', await acquireOrThrow(store, clientName, 'a'))
      const renew = () => store.renew([{ ...grant, ttlMs: HOUR_MS }])
      await renew() // Loads the script.
      return renew
    }),
  )

  // The first block starts the replacement of each client, and the second block happens during that replacement.
  for (const _ of [1, 2]) {
    const renewals = Promise.all(renewFunctions.map((renew) => renew()))
    await nextTurn() // The store sends its batch.
    await nextTurn() // node-redis writes it to the socket.

    blockEventLoop(UNRESPONSIVE_AFTER_MS + 1_000)

    expect((await renewals).flat()).toMatchObject([{ is: 'renewed' }, { is: 'renewed' }])
  }
})
