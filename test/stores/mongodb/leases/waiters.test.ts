// A waiting client polls its key, and repeats its acquire to stay in the key's queue. The store makes both cheap with
// cached documents and batched writes. These tests count its commands, and check that the results are still the same as
// those of a full acquire.
import { setMaxListeners } from 'node:events'
import { expect, it } from 'vitest'
import { systemClock } from '../../../../src/index.js'
import { LEADER_CLAIM_SUFFIX } from '../../../../src/protocol/claims.js'
import { mongodbStore } from '../../../../src/stores/mongodb/index.js'
import { waitUntil } from '../../../servers/waiting.js'
import {
  acquireOrThrow,
  makeAcquireRequest,
  mongodbFixtureForSuite,
  stringIdCollection,
  uniqueName,
} from '../harness.js'

const fixture = mongodbFixtureForSuite()

/**
 * Locks `keyCount` keys through `holderStore`, and queues one waiter for each through `waiterStore`. Returns once a
 * poll has found no change, so that the waiters' store has cached every document.
 */
async function queueWaiters(keyCount: number) {
  const collection = uniqueName()
  const db = fixture.connect({ monitorCommands: true, maxPoolSize: 8 })
  // The waiters' clock stands still, so a wake-up comes from a document and not from an estimate of the server's time.
  const waiterTime = { monoMs: 0 }
  const clock = { ...systemClock, monoMs: () => waiterTime.monoMs }
  const holderStore = mongodbStore(fixture.db, { collection })
  const waiterStore = mongodbStore(db, { collection, clock })
  fixture.defer(() => Promise.all([holderStore.close(), waiterStore.close()]))

  const grants = await Promise.all(
    Array.from({ length: keyCount }, () => acquireOrThrow(holderStore, makeAcquireRequest(uniqueName()))),
  )
  const waiterRequests = grants.map(({ key }) => makeAcquireRequest(key, { queue: { pollMs: 600_000 } }))
  await Promise.all(waiterRequests.map((request) => waiterStore.acquire(request)))

  const documentsPerPoll: number[] = []
  const writes: { name: string; w: unknown }[] = []
  const pollRequestIds = new Set<number>()
  db.client.on('commandStarted', ({ commandName: name, command, requestId }) => {
    if (name === 'findAndModify' || name === 'update') writes.push({ name, w: command.writeConcern.w })
    // A poll is the query that excludes the cached versions.
    if (command.filter?.version?.$nin) pollRequestIds.add(requestId)
  })
  db.client.on('commandSucceeded', ({ requestId, reply }) => {
    if (pollRequestIds.has(requestId)) documentsPerPoll.push(Object(reply).cursor.firstBatch.length)
  })

  const watchController = new AbortController()
  const { signal } = watchController
  setMaxListeners(0, signal)
  const wakeUps = waiterRequests.map(({ key, claim }) =>
    waiterStore.watch(key, { claim, signal })[Symbol.asyncIterator]().next(),
  )
  await waitUntil('a poll without documents', () => documentsPerPoll.includes(0))

  /** Makes a stored lease expire without changing its document's version, as the passing of time does. */
  const expireLease = async (_id: string) => {
    const state = JSON.parse((await stringIdCollection(fixture.db, collection).findOne({ _id }))?.state)
    await stringIdCollection(fixture.db, collection).updateOne(
      { _id },
      { $set: { state: JSON.stringify({ ...state, expiresMs: 1 }) } },
    )
  }
  const readDocument = () => stringIdCollection(fixture.db, collection).findOne()

  return {
    holderStore,
    waiterStore,
    grants,
    waiterRequests,
    documentsPerPoll,
    writes,
    wakeUps,
    waiterTime,
    expireLease,
    readDocument,
    watchController,
  }
}

it('the repeated acquires of 100 waiters share one write, and polls return only changed documents', async () => {
  const { holderStore, waiterStore, grants, waiterRequests, documentsPerPoll, writes, wakeUps } =
    await queueWaiters(100)
  expect(documentsPerPoll.slice(0, 2)).toEqual([100, 0])

  // The write needs no majority, because it grants nothing.
  const answers = await Promise.all(waiterRequests.map((request) => waiterStore.acquire(request)))
  expect(answers).toMatchObject(grants.map(({ token }) => ({ is: 'held', because: 'held', token })))
  expect(writes).toEqual([{ name: 'update', w: 1 }])

  // The waiters are still queued: a release wakes them, and reserves the key for them.
  await Promise.all(grants.map((grant) => holderStore.release(grant)))
  for (const wakeUp of await Promise.all(wakeUps)) expect(wakeUp.done).toBe(false)
  for (const { key } of grants)
    expect(await holderStore.acquire(makeAcquireRequest(key))).toMatchObject({ because: 'reserved' })
  await Promise.all(waiterRequests.map((request) => acquireOrThrow(waiterStore, request)))
})

it("a waiter's repeated acquire postpones the expiry of its queue entry", async () => {
  const { waiterStore, waiterRequests, readDocument } = await queueWaiters(1)
  const refreshAndReadExpiry = async () => {
    // Twice, because the stored `state` includes a request only after the next write.
    for (const _ of [1, 2]) await Promise.all(waiterRequests.map((request) => waiterStore.acquire(request)))
    return JSON.parse((await readDocument())?.state).queue[0].freshUntilMs
  }

  const firstExpiryMs = await refreshAndReadExpiry()

  await waitUntil('a later expiry', async () => (await refreshAndReadExpiry()) > firstExpiryMs)
})

it("a waiter's repeated acquire is granted right after a release, although its cached document is stale", async () => {
  const { holderStore, waiterStore, grants, waiterRequests } = await queueWaiters(20)

  // Writing the cached state back would undo the release. A poll may see a release first, but hardly all 20.
  for (const [i, grant] of grants.entries()) {
    await holderStore.release(grant)
    expect(await waiterStore.acquire(waiterRequests[i] as never)).toMatchObject({ is: 'granted' })
  }
})

it('a waiter is woken when the lease expires, although the version of its document is unchanged', async () => {
  const { grants, wakeUps, waiterTime, expireLease } = await queueWaiters(1)

  await expireLease(`${grants[0]?.key}`)
  waiterTime.monoMs += 600_000 // the lease's TTL

  expect(await wakeUps[0]).toMatchObject({ done: false })
})

it('a repeated acquire that arrives after the lease has expired is granted with a majority write', async () => {
  const { holderStore, waiterStore, grants, waiterRequests, documentsPerPoll, writes, watchController } =
    await queueWaiters(1)

  // The holder shortens its lease. The waiter caches that version, and stops polling before the lease expires.
  documentsPerPoll.length = 0
  await holderStore.renew(grants.map((grant) => ({ ...grant, ttlMs: 1_000, last: true })))
  await waitUntil('a poll that sees the shorter lease', () => documentsPerPoll.includes(1))
  watchController.abort()
  await waitUntil('the expiry', async () => (await holderStore.inspect(`${grants[0]?.key}`))?.state === 'free')

  // The waiter still considers the key locked, so its acquire starts as a write with w: 1.
  expect(await waiterStore.acquire(waiterRequests[0] as never)).toMatchObject({ is: 'granted' })
  expect(writes.at(-1)).toEqual({ name: 'update', w: 'majority' })
})

it('the standbys of 20 elections do not poll, and repeat their acquires in three commands despite rivals', async () => {
  const collection = uniqueName()
  const db = fixture.connect({ monitorCommands: true })
  const otherStore = mongodbStore(fixture.db, { collection })
  const store = mongodbStore(db, { collection })
  fixture.defer(() => Promise.all([otherStore.close(), store.close()]))
  const leaderGrants = await Promise.all(
    Array.from({ length: 20 }, () => acquireOrThrow(otherStore, makeAcquireRequest(uniqueName()))),
  )

  const queue = { pollMs: 600_000 }
  const makeStandbyRequests = () =>
    leaderGrants.map(({ key }) => makeAcquireRequest(key, { claim: uniqueName() + LEADER_CLAIM_SUFFIX, queue }))
  const ownRequests = makeStandbyRequests()
  const rivalRequests = makeStandbyRequests()
  await Promise.all(ownRequests.map((request) => store.acquire(request)))

  const commands: string[] = []
  db.client.on('commandStarted', ({ commandName, command }) => {
    const isPruning = ['hello', 'createIndexes'].includes(commandName) || command.filter?.stamp !== undefined
    if (!isPruning) commands.push(commandName)
  })
  for (const { key, claim } of ownRequests) store.watch(key, { claim, signal: new AbortController().signal })

  // In each round, the rivals change every document, so the store reads them, writes them and reads them back.
  for (const _ of [1, 2]) {
    await Promise.all(rivalRequests.map((request) => otherStore.acquire(request)))
    const answers = await Promise.all(ownRequests.map((request) => store.acquire(request)))
    expect(answers).toMatchObject(leaderGrants.map(({ token }) => ({ because: 'held', token })))
    expect(commands.splice(0)).toEqual(['find', 'update', 'find'])
  }

  // The standbys are still ahead of their rivals in the queues.
  await Promise.all(leaderGrants.map((grant) => otherStore.release(grant)))
  await Promise.all(ownRequests.map((request) => acquireOrThrow(store, request)))
})
