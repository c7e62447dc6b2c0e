// @module-tag servers
// Runs elections, schedules, partitions and the operator's commands on every store, with real servers. Three clients
// stand in for three processes, so each has its own store object. The tests run concurrently, on different keys.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Kvm } from '@nats-io/kv'
import { connect } from '@nats-io/transport-node'
import { DatabaseSync } from '@photostructure/sqlite'
import { Redis } from 'ioredis'
import { MongoClient } from 'mongodb'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { createLeases, fixed, type LeaseStore, type Leases, scheduleEach, systemClock } from '../../src/index.js'
import { etcdStore } from '../../src/stores/etcd/index.js'
import { kubernetesStore } from '../../src/stores/kubernetes/index.js'
import { memoryStore } from '../../src/stores/memory/index.js'
import { mongodbStore } from '../../src/stores/mongodb/index.js'
import { mysqlStore } from '../../src/stores/mysql/index.js'
import { natsStore } from '../../src/stores/nats/index.js'
import { postgresStore } from '../../src/stores/postgres/index.js'
import { quorumStore } from '../../src/stores/quorum/index.js'
import { redisStore } from '../../src/stores/redis/index.js'
import { sqliteStore } from '../../src/stores/sqlite/index.js'
import { encodePlan } from '../../src/tasks/partitions/plan.js'
import { createUi, findProblems } from '../../src/ui/index.js'
import { EtcdServer } from '../servers/etcd.js'
import { KubernetesServer } from '../servers/kubernetes.js'
import { MongodbServer } from '../servers/mongodb.js'
import { MysqlServer } from '../servers/mysql.js'
import { NatsServer } from '../servers/nats.js'
import { PostgresServer } from '../servers/postgres.js'
import { RedisServer } from '../servers/redis.js'
import { waitUntil } from '../servers/waiting.js'
import { createOfficialClient } from '../stores/kubernetes/client-node.js'
import { createSkewedClock } from '../stores/kubernetes/virtual-api.js'
import { fetchKeyView, fetchListView } from '../ui/requests.js'
import { untilAborted } from './cluster.js'

/** Dozens of tests run concurrently in this process, so each can be slow on a busy machine. */
const WAIT_MS = 120_000
const waitPatientlyUntil: typeof waitUntil = (description, condition) => waitUntil(description, condition, WAIT_MS)
/** The TTL outlasts every wait, so expiry cannot hide a missing release. */
const TIMEOUTS = { ttlMs: 600_000, callTimeoutMs: 30_000 }
/** Tasks store their records in leases with this TTL. */
const RECORD_TTL_MS = 10 * 365 * 86_400_000
/** A quote, a three-byte character, NUL and a lone surrogate. Some stores reject the last two. */
const UNUSUAL_CHARACTERS = '"€\0\ud800'

const cleanups: (() => unknown)[] = []
afterAll(async () => {
  for (const cleanup of cleanups.reverse()) await cleanup()
})

function withCleanup<T>(resource: T, cleanup: (resource: T) => unknown): T {
  cleanups.push(() => cleanup(resource))
  return resource
}
const stop = (serverOrTask: { stop(): unknown }) => serverOrTask.stop()
const endPool = (pool: { end(): unknown }) => pool.end()

async function startRedis() {
  const { port } = withCleanup(await RedisServer.start(), stop)
  const client = withCleanup(new Redis(port, '127.0.0.1'), (client) => client.disconnect())
  return () => redisStore(client)
}

/** Each entry starts what its store needs, and returns a function that creates a store object for one client. */
const STORES: Record<string, () => Promise<() => LeaseStore>> = {
  redis: startRedis,
  async memory() {
    const store = memoryStore()
    return () => store
  },
  async sqlite() {
    const folder = withCleanup(mkdtempSync(join(tmpdir(), 'holdfast-tasks-')), (path) =>
      rmSync(path, { recursive: true }),
    )
    return () => sqliteStore({ path: join(folder, 'leases.db'), Database: DatabaseSync })
  },
  async postgres() {
    const { url } = withCleanup(await PostgresServer.start(), stop)
    return () =>
      postgresStore(
        withCleanup(
          new pg.Pool({ connectionString: url }).on('error', () => {}),
          endPool,
        ),
      )
  },
  async mysql() {
    const server = withCleanup(await MysqlServer.start(), stop)
    return () => mysqlStore(withCleanup(server.pool(), endPool))
  },
  async mongodb() {
    const { url } = withCleanup(await MongodbServer.start(), stop)
    return () => mongodbStore(withCleanup(new MongoClient(url), (client) => client.close()).db())
  },
  async etcd() {
    const { url } = withCleanup(await EtcdServer.start(), stop)
    return () => etcdStore({ endpoints: [url] })
  },
  async nats() {
    const { url } = withCleanup(await NatsServer.start(), stop)
    const bucket = await new Kvm(withCleanup(await connect({ servers: url }), (nats) => nats.close())).create('tasks')
    return () => natsStore(bucket)
  },
  async kubernetes() {
    const server = withCleanup(await KubernetesServer.start(), stop)
    const { token } = await server.namespace('tasks')
    const { api, watch } = createOfficialClient(server, token)
    return () => kubernetesStore(api, { namespace: 'tasks', watch })
  },
  async quorum() {
    const nodeFactories = [await startRedis(), await startRedis(), await startRedis()]
    return () =>
      quorumStore(
        nodeFactories.map((createNode) => createNode()),
        { nodeTimeoutMs: 5_000 },
      )
  },
}

/** The tolerance for `timeMs`. etcd and Kubernetes use the HTTP Date header, which has only whole seconds. */
const TIME_TOLERANCES_MS: Record<string, number> = {
  redis: 100,
  postgres: 100,
  mysql: 100,
  mongodb: 100,
  nats: 100,
  quorum: 100,
  etcd: 600,
  kubernetes: 600,
}
/** The stores that support the `limit` option, which semaphores and partitions need. */
const STORES_WITH_LIMIT = ['memory', 'sqlite', 'redis', 'postgres', 'mysql', 'mongodb']

describe.concurrent.each(Object.entries(STORES))('%s', (storeName, startBackend) => {
  const hasSchedules = storeName !== 'quorum'
  const itWithSchedules = it.runIf(hasSchedules)
  /** Their holder names are 'a', 'b' and 'c'. */
  let clients: Leases[]
  /** The store of the first client. Its keys include the prefix `app/`. */
  let firstStore: LeaseStore
  beforeAll(async () => {
    const createStore = await startBackend()
    clients = ['a', 'b', 'c'].map((holder) => {
      const store = withCleanup(createStore(), (store) => store.close())
      firstStore ??= store
      const leases = createLeases({
        store,
        holder,
        prefix: 'app/',
        closeStore: false,
        ...TIMEOUTS,
        drainMs: 30_000,
      })
      return withCleanup(leases, () => leases.close())
    })
  })

  it.each([false, true])('a revocation for one claim spares the next holder, with force: %s', async (force) => {
    const key = `handover-${force}`
    const [first, second] = clients as [Leases, Leases]
    const readClaim = async () => (await firstStore.inspect(`app/${key}`))?.claim
    const lease = await first.acquire(key, { waitMs: WAIT_MS })
    const oldClaim = await readClaim()
    await lease.release()
    const nextLease = await second.acquire(key, { waitMs: WAIT_MS })

    expect(await firstStore.revoke(`app/${key}`, { force, claim: oldClaim })).toBeNull()
    expect(await first.inspect(key)).toMatchObject({ holders: [{ holder: 'b' }], stopping: false })

    expect(await firstStore.revoke(`app/${key}`, { force, claim: await readClaim() })).toMatchObject({ holder: 'b' })
    await nextLease.release()
  })

  it('three candidates lead one after another, with rising tokens', async () => {
    const tasks = clients.map((leases) => leases.elect('mailer', untilAborted))

    let token = 0
    for (const leases of clients) {
      const leader = await waitPatientlyUntil('a leader', () => tasks.find(({ lease }) => lease?.held))
      expect(leader.lease?.token).toBeGreaterThan(token)
      token = leader.lease?.token as number

      expect((await leases.inspect('mailer')).holders).toMatchObject([{ token }])
      expect(tasks.filter(({ lease }) => lease !== undefined)).toHaveLength(1)
      await leader.stop()
    }
  })

  itWithSchedules(
    'scheduled runs start in order and never twice, while their workers stop one after another',
    async () => {
      const runTimes: number[] = []
      const tasks = clients.map((leases) =>
        leases.schedule('tick', 200, (run) => runTimes.push(run.scheduledFor.getTime())),
      )

      for (const task of tasks) {
        const runsBefore = runTimes.length
        await waitPatientlyUntil('three more runs', () => runTimes.length >= runsBefore + 3)
        await task.stop()
      }

      expect(runTimes).toEqual([...new Set(runTimes)].sort())
    },
  )

  itWithSchedules('three clients start one first run with runIfNew, and one run for a Date', async () => {
    const runs: string[] = []
    const date = new Date()
    const inAYear = new Date(Date.now() + 365 * 86_400_000)
    const timetable = { nextRun: (after: Date) => (after < inAYear ? inAYear : null) }
    const newTasks = clients.map((leases) =>
      leases.schedule('new', timetable, { runIfNew: true }, () => runs.push('new')),
    )
    const dateTasks = clients.map((leases) => leases.schedule('date', date, () => runs.push('date')))

    for (const name of ['new', 'date']) {
      const hasSucceeded = async () => (await clients[0]?.inspect(name))?.scheduleDetails?.runs[0]?.outcome === 'ok'
      await waitPatientlyUntil(`the run of ${name}`, hasSucceeded)
    }
    await Promise.all([...newTasks, ...dateTasks].map(stop))

    expect(runs.sort()).toEqual(['date', 'new'])
  })

  itWithSchedules('with restartInterrupted, another client restarts a run whose task was stopped', async () => {
    const runTimes: Date[] = []
    const tasks = clients.map((leases) =>
      leases.schedule('long', 200, { restartInterrupted: true }, (run) => {
        runTimes.push(run.scheduledFor)
        return untilAborted(run)
      }),
    )
    const runningTask = await waitPatientlyUntil('a run', () => tasks.find(({ lease }) => lease))

    await runningTask.stop()
    await waitPatientlyUntil('the restart', () => runTimes.length === 2)

    expect(runTimes[1]).toEqual(runTimes[0])
    await Promise.all(tasks.map(stop))
  })

  itWithSchedules('a new client retries a failed run, and continues its count of attempts', async () => {
    // The only scheduled run is tomorrow, so all attempts belong to the manual run.
    const tomorrow = new Date(Date.now() + 86_400_000)
    const attempts: number[] = []
    const retryFailed = ({ attempt }: { attempt: number }) => (attempts.push(attempt) < 3 ? 100 : null)
    const [clientA] = clients as [Leases]

    // The first client closes after attempt 1, and the second after attempt 3.
    for (const lastAttempt of [1, 3]) {
      await using leases = createLeases({
        store: firstStore,
        prefix: 'app/',
        closeStore: false,
        ...TIMEOUTS,
      })
      leases.schedule('retried', { nextRun: (after) => (after < tomorrow ? tomorrow : null) }, { retryFailed }, () => {
        throw new Error('broken')
      })
      if (lastAttempt === 1) await leases.runNow('retried')

      const isStored = async () =>
        ((await clientA.inspect('retried')).scheduleDetails?.runs[0]?.attempt ?? 1) >= lastAttempt
      await waitPatientlyUntil(`attempt ${lastAttempt}`, async () => attempts.length >= lastAttempt && isStored())
    }

    expect(attempts).toEqual([1, 2, 3])
  })

  itWithSchedules(
    "a schedule set keeps to its limit, retries failed runs, and deletes an unlisted entry's records",
    async () => {
      const limit = STORES_WITH_LIMIT.includes(storeName) ? 2 : 1

      // An earlier process marked the entry `gone` for deletion long ago (`askedAt`), so its grace period is over.
      const earlierWrite = { claim: 'earlier', holder: 'earlier', ttlMs: RECORD_TTL_MS }
      const writeRecord = async (key: string, meta: Record<string, number>) =>
        waitPatientlyUntil(key, async () => (await firstStore.acquire({ ...earlierWrite, key, meta })).is === 'granted')
      await writeRecord('app/set:gone#last', { last: 1 })
      await writeRecord('app/set:gone#ctrl', { control: 1, askedAt: 1 })

      const ids = [1, 2, 3, 4]
      const startedIds: number[] = []
      const runningIds = new Set<number>()
      let maxConcurrentRuns = 0
      const options = {
        // Due only on February 29, so the test starts the runs itself.
        list: () => ids.map((id) => ({ id, cron: '0 0 29 2 *' })),
        limit,
        retryFailed: fixed({ delayMs: 50 }),
      }
      const workers = ['a', 'b'].map((holder) => {
        const leases = createLeases({
          store: firstStore,
          holder,
          prefix: 'app/',
          closeStore: false,
          ...TIMEOUTS,
        })
        const set = scheduleEach(leases, 'set', options, async ({ id }) => {
          const isFirstAttempt = !startedIds.includes(id)
          startedIds.push(id)
          maxConcurrentRuns = Math.max(maxConcurrentRuns, runningIds.add(id).size)

          // The run lasts until the limit has been reached, and then for one more request to the store.
          await waitPatientlyUntil('the limit is reached', () => maxConcurrentRuns >= limit)
          await leases.inspect('set:1').finally(() => runningIds.delete(id))
          if (isFirstAttempt) throw new Error('broken')
        })
        return { leases: withCleanup(leases, () => leases.close()), set }
      })

      await Promise.all(workers.map(({ set }) => set.refresh()))
      await Promise.all(ids.map((id) => workers[id % 2]?.leases.runNow(`set:${id}`)))

      const readDetails = async (id: unknown) => (await clients[0]?.inspect(`set:${id}`))?.scheduleDetails
      for (const id of ids) await waitPatientlyUntil('a success', async () => (await readDetails(id))?.lastSuccess)
      await waitPatientlyUntil('the deletion', async () => (await readDetails('gone')) === undefined)
      await Promise.all(workers.map(({ set }) => set.stop()))

      expect(startedIds.sort()).toEqual([1, 1, 2, 2, 3, 3, 4, 4])
      expect(maxConcurrentRuns).toBe(limit)
    },
  )

  itWithSchedules(
    'a schedule set stores its problem over an older one or under the longest name, and list hides it',
    async () => {
      const [clientA] = clients as [Leases]
      // The name must leave room for the prefix and the `#permits` suffix.
      const longestName = 'broken'.padEnd(
        Math.min(512, firstStore.capabilities.keyBytesMax) - 'app/#permits'.length,
        'x',
      )
      const olderProblem = {
        key: 'app/broken#health',
        claim: 'older',
        holder: 'older',
        ttlMs: 60_000,
        meta: { listProblem: 'old' },
      }
      await waitPatientlyUntil(
        'the older record',
        async () => (await firstStore.acquire(olderProblem)).is === 'granted',
      )

      // Eleven invalid entries with long ids, one more than the record names.
      await using leases = createLeases({
        store: firstStore,
        prefix: 'app/',
        closeStore: false,
        ...TIMEOUTS,
      })
      const list = () =>
        Array.from({ length: 11 }, (_, id) => ({ id: `${id}${UNUSUAL_CHARACTERS.repeat(99)}`, cron: '' }))
      for (const setName of ['broken', longestName]) scheduleEach(leases, setName, { list }, () => {})

      for (const setName of ['broken', longestName]) {
        const readRecord = async () => JSON.stringify((await firstStore.inspect(`app/${setName}#health`))?.meta ?? null)
        // This wait must end before the older record expires.
        await waitUntil('the problem', async () => (await readRecord()).includes('11 entries'), 50_000)
      }
      const problems = (await findProblems(clientA)).filter((problem) => problem.name === 'List broken')
      expect(problems.map(({ key }) => key).sort()).toEqual(['broken', longestName])
      for await (const { key } of clientA.list({ prefix: 'broken' })) expect.unreachable(key)
    },
  )

  itWithSchedules('inspect and list show the last run of a schedule, and list hides its internal record', async () => {
    const [clientA, clientB] = clients as [Leases, Leases]
    const task = clientA.schedule('shown', 200, (run) => run.markDone())
    await waitPatientlyUntil('a run', async () => (await clientB.inspect('shown')).schedule?.lastRun?.outcome === 'ok')
    await task.stop()
    // An acquire that was in flight during `stop` is withdrawn in the background.
    await waitPatientlyUntil('a free key', async () => (await clientB.inspect('shown')).holders.length === 0)

    const listed = []
    for await (const info of clientB.list({ prefix: 'shown' })) listed.push(info)

    expect(listed).toMatchObject([{ key: 'shown', holders: [], schedule: { lastRun: { holder: 'a' } } }])
  })

  itWithSchedules(
    'an error with unusual characters is stored, and a paused schedule starts only the requested run',
    async () => {
      const [clientA, clientB] = clients as [Leases, Leases]
      const readDetails = async () => (await clientB.inspect('failing')).scheduleDetails
      await using leases = createLeases({
        store: firstStore,
        prefix: 'app/',
        closeStore: false,
        ...TIMEOUTS,
      })

      const failingTask = leases.schedule('failing', 20, () =>
        Promise.reject(new Error(UNUSUAL_CHARACTERS.repeat(999))),
      )
      await waitPatientlyUntil('an error', async () =>
        (await readDetails())?.runs.some(({ error }) => error?.includes('€')),
      )
      await failingTask.stop()

      expect(await clientB.pause('failing')).toBe(true)
      expect(await clientB.runNow('failing')).toBe(true)
      const { requestedAt } = (await readDetails()) ?? {}

      const runTimes: Date[] = []
      const fixedTask = clientA.schedule('failing', 20, (run) => runTimes.push(run.scheduledFor))
      await waitPatientlyUntil('a success', async () => (await readDetails())?.failuresInARow === 0)
      await fixedTask.stop()
      expect(runTimes).toEqual([requestedAt])
    },
  )

  it('an election records the start and end of its term, and forget deletes the record', async () => {
    const [clientA, clientB] = clients as [Leases, Leases]
    const readRecord = () => firstStore.inspect('app/retired#terms')

    const task = clientA.elect('retired', untilAborted)
    await waitPatientlyUntil('the term', async () => Object((await readRecord())?.meta).terms?.length === 1)
    await task.stop()
    await waitPatientlyUntil('its end', async () => Object((await readRecord())?.meta).terms[0].ending === 'stopped')

    expect(await clientB.forget('retired')).toBe(true)
    expect((await readRecord())?.state).not.toBe('held')
  })

  it('hold with a list of keys holds all of them during the work, and then releases all of them', async () => {
    const [clientA, clientB] = clients as [Leases, Leases]

    await clientA.hold(['seat:2', 'seat:1'], { waitMs: WAIT_MS }, async ({ grants }) => {
      expect(grants.map(({ key }) => key)).toEqual(['app/seat:1', 'app/seat:2'])
      for (const key of ['seat:1', 'seat:2'])
        expect((await clientB.inspect(key)).holders).toMatchObject([{ holder: 'a' }])
    })

    const keysHeldNext = await clientB.hold(['seat:1', 'seat:2'], { waitMs: WAIT_MS }, ({ keys }) => keys)
    expect(keysHeldNext).toEqual(['seat:1', 'seat:2'])
  })

  const toleranceMs = TIME_TOLERANCES_MS[storeName]
  if (toleranceMs !== undefined) {
    it("timeMs returns the current time of the store's server", async () => {
      const beforeMs = Date.now()
      const timeMs = await firstStore.timeMs?.('key')

      expect(timeMs).toBeGreaterThan(beforeMs - toleranceMs)
      expect(timeMs).toBeLessThan(Date.now() + toleranceMs)
    })

    itWithSchedules(
      "a client whose clock is two hours off reports the skew, and schedules by the store's clock",
      async () => {
        const runTimes: number[] = []
        for (const aheadMs of [0, 7_200_000, -7_200_000]) {
          const reportedSkewsMs: number[] = []
          await using leases = createLeases({
            store: firstStore,
            closeStore: false,
            ...TIMEOUTS,
            clock: createSkewedClock(systemClock, { aheadMs }),
            onEvent: (event) => void (event.type === 'clock-skew' && reportedSkewsMs.push(event.skewMs)),
          })

          const runsBefore = runTimes.length
          const task = leases.schedule('skewed', 200, (run) => runTimes.push(run.scheduledFor.getTime()))
          await waitPatientlyUntil('a run', () => runTimes.length > runsBefore)
          await task.stop()

          expect(reportedSkewsMs[0] ?? 0).toBeCloseTo(aheadMs, -5) // within 50 s
          expect(runTimes.at(-1)).toBeCloseTo(Date.now(), -6) // within 500 s
        }

        expect(runTimes).toEqual([...new Set(runTimes)].sort())
      },
    )
  }

  /** A holder learns of a revoke at its next renewal. */
  const RENEW_OFTEN = { renewEveryMs: 200 }

  it('a revoked holder keeps the key until it has finished', async () => {
    const [clientA, clientB] = clients as [Leases, Leases]

    const revokedToken = await clientA.hold('revoked', RENEW_OFTEN, async (lease) => {
      expect(await clientB.revoke('revoked')).toMatchObject([{ holder: 'a' }])
      await waitPatientlyUntil('the abort', () => lease.signal.aborted)

      expect(lease.signal.reason.reason).toBe('revoked')
      expect(lease.held).toBe(true)
      expect(await clientB.inspect('revoked')).toMatchObject({ holders: [{ holder: 'a' }], stopping: true })
      expect(await clientB.tryAcquire('revoked')).toBe(null)
      return lease.token
    })

    expect(await clientB.hold('revoked', { waitMs: WAIT_MS }, (lease) => lease.token)).toBeGreaterThan(revokedToken)
  })

  it('a holder that is revoked by force loses its lease', async () => {
    const [clientA, clientB] = clients as [Leases, Leases]
    const lease = await clientA.acquire('forced', RENEW_OFTEN)

    await clientB.revoke('forced', { force: true })
    await waitPatientlyUntil('the abort', () => lease.signal.aborted)

    expect(lease.held).toBe(false)
    expect(await clientB.inspect('forced')).toMatchObject({ holders: [], stopping: false })
  })

  it('the web UI shows a leader with its standby, a schedule, and how a term ended', async () => {
    const [clientA, clientB, clientC] = clients as [Leases, Leases, Leases]
    const ui = createUi({ leases: clientC })
    const leader = clientA.elect('shown/leader', untilAborted)
    await waitPatientlyUntil('a leader', () => leader.lease)
    const standby = clientB.elect('shown/leader', untilAborted)
    const schedules = hasSchedules ? [clientB.schedule('shown/job', 3_600_000, () => {})] : []

    // These stores have no wait queue, so they cannot count standbys.
    const standbyCount = ['nats', 'kubernetes', 'quorum'].includes(storeName) ? undefined : 1
    // After a slow listing, the web UI pauses for many times its duration. So the first listing must find the schedule.
    if (hasSchedules)
      await waitPatientlyUntil('the schedule', async () => (await clientC.inspect('shown/job')).schedule)
    const rows = await waitPatientlyUntil('both rows', async () => {
      const { rows } = await fetchListView(ui, { search: 'shown/' })
      return rows[0]?.waiting?.count === standbyCount && (!hasSchedules || rows[1]?.schedule) && rows
    })
    expect(rows).toMatchObject([
      { kind: 'leader', holders: [{ holder: 'a' }] },
      ...schedules.map(() => ({ kind: 'schedule' })),
    ])

    await leader.stop()
    const fetchTerms = async () => (await fetchKeyView(ui, 'shown/leader')).row.terms
    await waitPatientlyUntil('the next term', async () => (await fetchTerms()).length === 2)
    expect(await fetchTerms()).toMatchObject([{ holder: 'a', end: { how: 'released' } }, { holder: 'b' }])

    await Promise.all([standby, ...schedules].map(stop))
  })

  const startPartitions = () => clients.map((leases) => leases.partition('orders', { count: 12, settleMs: 0 }))
  if (!STORES_WITH_LIMIT.includes(storeName)) {
    it('partition throws, because the store does not support limit', () => {
      expect(startPartitions).toThrow('must support limit')
    })
  } else {
    it('partitions are shared evenly, and move when a client stops', async () => {
      const members = startPartitions()
      const ownedCounts = () => members.map(({ owned }) => owned.length).join()
      await waitPatientlyUntil('even shares', () => ownedCounts() === '4,4,4')

      await members[0]?.stop()
      await waitPatientlyUntil('the move', () => ownedCounts() === '0,6,6')

      expect(new Set(members.flatMap(({ owned }) => owned)).size).toBe(12)
    })
  }

  // Pruning also deletes the records of the other tests, so this test runs after them. etcd prunes a key only once the
  // marker of its release has expired, and the other two stores have no `prune`.
  if (!['etcd', 'kubernetes', 'quorum'].includes(storeName))
    it("after forget, prune deletes a task's record from the store", { concurrent: false }, async () => {
      const key = 'app/old#plan'
      await firstStore.acquire({ key, claim: 'old', holder: 'old', ttlMs: RECORD_TTL_MS, meta: encodePlan([1]) })

      expect(await clients[0]?.forget('old')).toBe(true)

      await waitPatientlyUntil('the record is gone', async () => {
        await Object(firstStore).prune({ olderThanMs: 0 })
        return (await firstStore.inspect(key)) === null
      })
    })
})
