// Runs the KafkaJS generator and program of examples/kafka, in virtual time and with a stand-in consumer.
import { randomUUID } from 'node:crypto'
import { EventEmitter, on } from 'node:events'
import { readFileSync } from 'node:fs'
import { expect, it, vi } from 'vitest'
import { MemoryCacheStore } from '../../../src/cache/backend/memory-store.js'
import type { Follower } from '../../../src/cache/index.js'
import { MemoryBudget } from '../../../src/cache/local/memory-budget.js'
import { VirtualClock } from '../../../src/testing/index.js'
import { Gate, openCache, type Row, Table, versionOf } from '../helpers.js'
import { KafkaConsumer } from './kafka-consumer.js'

/** Longer than the follower takes to send an invalidation for the second time. */
const AFTER_REPEATS_MS = 3_000

/** Returns the code of one of the example's modules, without its imports and exports. */
function readModule(name: string): string {
  const code = readFileSync(new URL(`../../../examples/kafka/${name}`, import.meta.url), 'utf8')
  return code.replaceAll(/^import .*|^export /gm, '')
}

interface Program {
  readonly users: { get(id: number): Promise<Row | undefined> }
  readonly follower: Follower
}

interface ShutdownSteps {
  readonly workers?: { close(): Promise<void> }[]
  close(): Promise<void>
}

/** `isShared` makes the changes that the example's README describes for a Redis cache. */
async function startProgram({ isShared = false } = {}) {
  const clock = new VirtualClock()
  const store = new MemoryCacheStore(clock, new MemoryBudget(2 ** 26))
  const cache = openCache({ clock, store })
  const table = new Table()
  const consumer = new KafkaConsumer()
  const fakeProcess = { pid: 1, exitCode: 0, kill: vi.fn() }
  const shutdownOnSignals = vi.fn<(steps: ShutdownSteps) => void>()

  let code = readModule('kafka-feed.mjs') + readModule('users-cache.mjs')
  if (isShared) {
    code = code
      .replace('subscribe({', 'subscribe({ fromBeginning: true,')
      .replace('messagesOf(consumer)', 'messagesOf(consumer, { clearOnJoin: false })')
  }
  const scope = {
    EventEmitter,
    on,
    randomUUID,
    shutdownOnSignals,
    createCache: () => cache,
    findUser: table.load,
    kafka: { consumer: () => consumer },
    process: fakeProcess,
  }
  const run = new Function(...Object.keys(scope), `${code}\nreturn startUsersCache(kafka, findUser)`)
  const { users, follower }: Program = await run(...Object.values(scope))

  function updateUser(id: number): void {
    consumer.produce({ table: 'users', row: table.write(id) })
  }

  async function fetchAndWait(): Promise<void> {
    consumer.fetch()
    await clock.advance(AFTER_REPEATS_MS)
  }

  async function joinAndFetch(): Promise<void> {
    consumer.join()
    await fetchAndWait()
  }

  /** Makes invalidations wait at the returned gate before the store applies them. */
  function holdInvalidations(): Gate {
    const gate = new Gate()
    const invalidate = store.invalidate.bind(store)
    vi.spyOn(store, 'invalidate').mockImplementation((...args) => gate.wait().then(() => invalidate(...args)))
    return gate
  }

  /** Runs the steps in the order in which `shutdownOnSignals` does. */
  async function shutDown(): Promise<void> {
    const steps = shutdownOnSignals.mock.lastCall?.[0]
    await Promise.all(steps?.workers?.map((worker) => worker.close()) ?? [])
    await steps?.close()
  }

  const actions = { updateUser, fetchAndWait, joinAndFetch, holdInvalidations, shutDown }
  return { clock, cache, table, consumer, fakeProcess, users, follower, ...actions }
}

it.each([
  { name: 'joins', hasJoinedBefore: false },
  { name: 'rejoins without a committed offset', hasJoinedBefore: true },
])('an in-memory cache sees a change that is made while its Kafka group $name', async ({ hasJoinedBefore }) => {
  const { clock, consumer, users, updateUser, fetchAndWait, joinAndFetch } = await startProgram()
  if (hasJoinedBefore) await joinAndFetch()

  // The consumer has no starting offset until it fetches, so a clear at the time of the join would be too early.
  consumer.join()
  await clock.advance(AFTER_REPEATS_MS)
  await users.get(1)
  updateUser(1)
  await fetchAndWait()

  expect(await versionOf(users.get(1))).toBe(2)
})

it('only the first Kafka fetch after a join clears the cache', async () => {
  const { table, users, fetchAndWait, joinAndFetch } = await startProgram()
  await joinAndFetch()
  await users.get(1)

  await fetchAndWait()
  await users.get(1)

  expect(table.loads).toBe(1)
})

it('a shared cache sees a change from before its Kafka group joined, and keeps its other entries', async () => {
  const { table, users, updateUser, joinAndFetch } = await startProgram({ isShared: true })
  await users.get(1)
  await users.get(2)

  updateUser(1)
  await joinAndFetch()

  expect(await versionOf(users.get(1))).toBe(2)
  await users.get(2)
  expect(table.loads).toBe(3)
})

it('a Kafka offset is committed only after the store has applied its invalidation', async () => {
  const { clock, consumer, updateUser, fetchAndWait, joinAndFetch, holdInvalidations } = await startProgram()
  await joinAndFetch()
  const invalidations = holdInvalidations()

  updateUser(1)
  await fetchAndWait()
  const offsetWhileHeld = consumer.committedOffset
  invalidations.open()
  await clock.advance(0)

  expect(offsetWhileHeld).toBeUndefined()
  expect(consumer.committedOffset).toBe(1)
})

it('a Kafka tombstone neither stops the feed nor counts as an unreadable message', async () => {
  const { cache, consumer, users, updateUser, fetchAndWait, joinAndFetch } = await startProgram()
  await joinAndFetch()
  await users.get(1)

  consumer.produce(null)
  await fetchAndWait()
  updateUser(1)
  await fetchAndWait()

  expect(await versionOf(users.get(1))).toBe(2)
  expect(cache.eventTypes()).not.toContain('changes-lost')
})

it.each([
  { name: 'before it has joined', hasJoined: false },
  { name: 'while it reads', hasJoined: true },
])('a fatal crash of the Kafka consumer $name is reported, and shuts the program down', async ({ hasJoined }) => {
  const { clock, cache, consumer, fakeProcess, follower, joinAndFetch } = await startProgram()
  if (hasJoined) await joinAndFetch()
  const error = new Error('not authorized')

  consumer.crash(error, { restart: false })
  await clock.advance(0)

  expect(cache.events).toContainEqual(expect.objectContaining({ type: 'follow-failed', cause: error }))
  await expect(follower.done).rejects.toBe(error)
  expect(fakeProcess.exitCode).toBe(1)
  expect(fakeProcess.kill).toHaveBeenCalledWith(fakeProcess.pid, 'SIGTERM')
})

it('the feed continues after a crash from which KafkaJS restarts', async () => {
  const { consumer, users, updateUser, fetchAndWait, joinAndFetch } = await startProgram()
  await joinAndFetch()

  consumer.crash(new Error('connection closed'), { restart: true })
  await joinAndFetch()
  await users.get(1)
  updateUser(1)
  await fetchAndWait()

  expect(await versionOf(users.get(1))).toBe(2)
})

it('a shutdown during a Kafka batch commits that batch, and then closes the cache', async () => {
  const { clock, consumer, fakeProcess, follower, ...program } = await startProgram()
  await program.joinAndFetch()
  const invalidations = program.holdInvalidations()
  program.updateUser(1)
  await program.fetchAndWait()

  const shutdown = program.shutDown()
  await clock.advance(0)
  invalidations.open()
  await clock.advance(AFTER_REPEATS_MS)

  expect(consumer.committedOffset).toBe(1)
  await shutdown
  await expect(follower.done).resolves.toBeUndefined()
  expect(fakeProcess.exitCode).toBe(0)
})
