// A blocked event loop looks like a hung connection. This test has its own file, because it blocks its worker.
import { expect, it } from 'vitest'
import { redisStore } from '../../../../src/stores/redis/index.js'
import { UNRESPONSIVE_AFTER_MS } from '../../../../src/stores/shared/connection-replacer.js'
import { getClientKind } from '../clients.js'
import { acquireOrThrow, HOUR_MS, makeGrant } from '../harness.js'
import { openConnection, startServer } from './recovery.js'

const block = (ms: number) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms)
const nextTurn = () => new Promise((resolve) => setImmediate(resolve))

it('renewals that are in flight while a job blocks the event loop for six seconds succeed', async (test) => {
  const { port } = await startServer(test)
  const holders = await Promise.all(
    ['ioredis 6', 'node-redis 6'].map(async (name) => {
      const store = redisStore(openConnection(() => getClientKind(name).create.standalone(port), test))
      const grant = makeGrant(name, 'a', await acquireOrThrow(store, name, 'a'))
      const renew = () => store.renew([{ ...grant, ttlMs: HOUR_MS }])
      await renew() // loads the script
      return renew
    }),
  )
  // The first block starts a replacement, and the second one falls into it.
  for (const _ of [1, 2]) {
    const renewals = Promise.all(holders.map((renew) => renew()))
    await nextTurn() // The store sends its batch.
    await nextTurn() // node-redis writes it.
    block(UNRESPONSIVE_AFTER_MS + 1_000)
    expect((await renewals).flat()).toMatchObject([{ is: 'renewed' }, { is: 'renewed' }])
  }
})
