// What queued clients cost MongoDB, and that their cheaper requests have the effect of full acquires.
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

const h = mongodbFixtureForSuite()

/** Queues one claim for each of `length` locked keys, and waits until a poll has found no change. */
async function queued(length: number) {
  const [collection, db] = [uniqueName(), h.connect({ monitorCommands: true, maxPoolSize: 8 })]
  // Only the server's time passes, so a wake-up comes from a document and not from an estimate.
  const time = { monoMs: 0 }
  const clock = { ...systemClock, monoMs: () => time.monoMs }
  const [holder, store] = [mongodbStore(h.db, { collection }), mongodbStore(db, { collection, clock })]
  h.defer(() => Promise.all([holder.close(), store.close()]))
  const grants = await Promise.all(
    Array.from({ length }, () => acquireOrThrow(holder, makeAcquireRequest(uniqueName()))),
  )
  const requests = grants.map(({ key }) => makeAcquireRequest(key, { queue: { pollMs: 600_000 } }))
  await Promise.all(requests.map((request) => store.acquire(request)))
  const polls: number[] = []
  const writes: { name: string; w: unknown }[] = []
  const polling = new Set<number>()
  db.client.on('commandStarted', ({ commandName: name, command, requestId }) => {
    if (name === 'findAndModify' || name === 'update') writes.push({ name, w: command.writeConcern.w })
    if (command.filter?.version?.$nin) polling.add(requestId)
  })
  db.client.on('commandSucceeded', ({ requestId, reply }) => {
    if (polling.has(requestId)) polls.push(Object(reply).cursor.firstBatch.length)
  })
  const watching = new AbortController()
  const { signal } = watching
  setMaxListeners(0, signal)
  const wakeUps = requests.map(({ key, claim }) => store.watch(key, { claim, signal })[Symbol.asyncIterator]().next())
  await waitUntil('a poll without documents', () => polls.includes(0))
  /** Changes a stored lease, but not its version, as the passing of time does. */
  const expire = async (_id: string) => {
    const state = JSON.parse((await stringIdCollection(h.db, collection).findOne({ _id }))?.state)
    await stringIdCollection(h.db, collection).updateOne(
      { _id },
      { $set: { state: JSON.stringify({ ...state, expiresMs: 1 }) } },
    )
  }
  const stored = () => stringIdCollection(h.db, collection).findOne()
  return { holder, store, grants, requests, polls, writes, wakeUps, time, expire, stored, watching }
}

it('the repeated acquires of 100 queued claims share one write, and polls return only changed documents', async () => {
  const { holder, store, grants, requests, polls, writes, wakeUps } = await queued(100)
  expect(polls.slice(0, 2)).toEqual([100, 0])
  const answers = await Promise.all(requests.map((request) => store.acquire(request)))
  expect(answers).toMatchObject(grants.map(({ token }) => ({ is: 'held', because: 'held', token })))
  expect(writes).toEqual([{ name: 'update', w: 1 }])

  await Promise.all(grants.map((grant) => holder.release(grant)))
  for (const wakeUp of await Promise.all(wakeUps)) expect(wakeUp.done).toBe(false)
  for (const { key } of grants)
    expect(await holder.acquire(makeAcquireRequest(key))).toMatchObject({ because: 'reserved' })
  await Promise.all(requests.map((request) => acquireOrThrow(store, request)))
})

it('a repeated acquire refreshes its queue entry', async () => {
  const { store, requests, stored } = await queued(1)
  const freshUntilMs = async () => {
    for (const _ of [1, 2]) await Promise.all(requests.map((request) => store.acquire(request)))
    return JSON.parse((await stored())?.state).queue[0].freshUntilMs
  }
  const first = await freshUntilMs()
  await waitUntil('a later expiry', async () => (await freshUntilMs()) > first)
})

it('a repeated acquire does not undo a release that no poll has seen', async () => {
  const { holder, store, grants, requests } = await queued(20)
  for (const [i, grant] of grants.entries()) {
    await holder.release(grant)
    expect(await store.acquire(requests[i] as never)).toMatchObject({ is: 'granted' })
  }
})

it('a waiter is woken when the lease expires, although the version of its document is unchanged', async () => {
  const { grants, wakeUps, time, expire } = await queued(1)
  await expire(`${grants[0]?.key}`)
  time.monoMs += 600_000
  expect(await wakeUps[0]).toMatchObject({ done: false })
})

it('a repeated acquire that arrives after the expiry is granted only with a majority', async () => {
  const { holder, store, grants, requests, polls, writes, watching } = await queued(1)
  polls.length = 0
  await holder.renew(grants.map((grant) => ({ ...grant, ttlMs: 1_000, last: true })))
  await waitUntil('a poll that sees the shorter lease', () => polls.includes(1))
  watching.abort()
  await waitUntil('the expiry', async () => (await holder.inspect(`${grants[0]?.key}`))?.state === 'free')
  expect(await store.acquire(requests[0] as never)).toMatchObject({ is: 'granted' })
  expect(writes.at(-1)).toEqual({ name: 'update', w: 'majority' })
})

it('standbys are not polled, and their repeated acquires share three commands even if others write the keys', async () => {
  const [collection, db] = [uniqueName(), h.connect({ monitorCommands: true })]
  const [others, store] = [mongodbStore(h.db, { collection }), mongodbStore(db, { collection })]
  h.defer(() => Promise.all([others.close(), store.close()]))
  const grants = await Promise.all(
    Array.from({ length: 20 }, () => acquireOrThrow(others, makeAcquireRequest(uniqueName()))),
  )
  const queue = { pollMs: 600_000 }
  const standbys = () =>
    grants.map(({ key }) => makeAcquireRequest(key, { claim: uniqueName() + LEADER_CLAIM_SUFFIX, queue }))
  const [own, rivals] = [standbys(), standbys()]
  await Promise.all(own.map((request) => store.acquire(request)))
  const commands: string[] = []
  db.client.on('commandStarted', ({ commandName, command }) => {
    const isPruning = ['hello', 'createIndexes'].includes(commandName) || command.filter?.stamp !== undefined
    if (!isPruning) commands.push(commandName)
  })
  for (const { key, claim } of own) store.watch(key, { claim, signal: new AbortController().signal })
  for (const _ of [1, 2]) {
    await Promise.all(rivals.map((request) => others.acquire(request)))
    const answers = await Promise.all(own.map((request) => store.acquire(request)))
    expect(answers).toMatchObject(grants.map(({ token }) => ({ because: 'held', token })))
    expect(commands.splice(0)).toEqual(['find', 'update', 'find'])
  }
  await Promise.all(grants.map((grant) => others.release(grant)))
  await Promise.all(own.map((request) => acquireOrThrow(store, request)))
})
