// Elections, schedules and partitions on every store, with real servers. Each client has its own store object.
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
import {
  createLeases,
  fixed,
  type LeaseStore,
  type OperatorClient,
  scheduleEach,
  systemClock,
} from '../../src/index.js'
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

/** Dozens of tests share this process, so each is slow on a busy machine. */
const WAIT_MS = 120_000
const waitPatientlyUntil: typeof waitUntil = (what, condition) => waitUntil(what, condition, WAIT_MS)
/** The TTL outlasts every wait, so expiry cannot hide a missing release. */
const TIMES = { ttlMs: 600_000, callTimeoutMs: 30_000 }

const cleanups: (() => unknown)[] = []
afterAll(async () => {
  for (const cleanup of cleanups.reverse()) await cleanup()
})

function kept<T>(resource: T, cleanup: (resource: T) => unknown): T {
  cleanups.push(() => cleanup(resource))
  return resource
}
const stop = (server: { stop(): unknown }) => server.stop()
const end = (pool: { end(): unknown }) => pool.end()

async function redis() {
  const { port } = kept(await RedisServer.start(), stop)
  const client = kept(new Redis(port, '127.0.0.1'), (client) => client.disconnect())
  return () => redisStore(client)
}

const STORES: Record<string, () => Promise<() => LeaseStore>> = {
  redis,
  async memory() {
    const store = memoryStore()
    return () => store
  },
  async sqlite() {
    const folder = kept(mkdtempSync(join(tmpdir(), 'holdfast-tasks-')), (path) => rmSync(path, { recursive: true }))
    return () => sqliteStore({ path: join(folder, 'leases.db'), Database: DatabaseSync })
  },
  async postgres() {
    const { url } = kept(await PostgresServer.start(), stop)
    return () =>
      postgresStore(
        kept(
          new pg.Pool({ connectionString: url }).on('error', () => {}),
          end,
        ),
      )
  },
  async mysql() {
    const server = kept(await MysqlServer.start(), stop)
    return () => mysqlStore(kept(server.pool(), end))
  },
  async mongodb() {
    const { url } = kept(await MongodbServer.start(), stop)
    return () => mongodbStore(kept(new MongoClient(url), (client) => client.close()).db())
  },
  async etcd() {
    const { url } = kept(await EtcdServer.start(), stop)
    return () => etcdStore({ endpoints: [url] })
  },
  async nats() {
    const { url } = kept(await NatsServer.start(), stop)
    const bucket = await new Kvm(kept(await connect({ servers: url }), (nats) => nats.close())).create('tasks')
    return () => natsStore(bucket)
  },
  async kubernetes() {
    const server = kept(await KubernetesServer.start(), stop)
    const { token } = await server.namespace('tasks')
    const { api, watch } = createOfficialClient(server, token)
    return () => kubernetesStore(api, { namespace: 'tasks', watch })
  },
  async quorum() {
    const nodes = [await redis(), await redis(), await redis()]
    return () =>
      quorumStore(
        nodes.map((open) => open()),
        { nodeTimeoutMs: 5_000 },
      )
  },
}
/** How exactly a store tells its server's time. The Date header of HTTP has whole seconds. */
const TIME_ERRORS_MS: Record<string, number> = {
  redis: 100,
  postgres: 100,
  mysql: 100,
  mongodb: 100,
  nats: 100,
  quorum: 100,
  etcd: 600,
  kubernetes: 600,
}
const WITH_LIMIT = ['memory', 'sqlite', 'redis', 'postgres', 'mysql', 'mongodb']

describe.concurrent.each(Object.entries(STORES))('%s', (name, start) => {
  let clients: OperatorClient[]
  let firstStore: LeaseStore
  beforeAll(async () => {
    const open = await start()
    clients = ['a', 'b', 'c'].map((holder) => {
      const store = kept(open(), (store) => store.close())
      firstStore ??= store
      const leases = createLeases({
        store,
        holder,
        prefix: 'app/',
        closeStore: false,
        ...TIMES,
        drainMs: 30_000,
      })
      return kept(leases, () => leases.close())
    })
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

  it('a short job starts once for each time, while its processes stop one after another', async () => {
    const times: number[] = []
    const tasks = clients.map((leases) => leases.schedule('tick', 200, (run) => times.push(run.scheduledFor.getTime())))
    for (const task of tasks) {
      const before = times.length
      await waitPatientlyUntil('three more runs', () => times.length >= before + 3)
      await task.stop()
    }
    expect(times).toEqual([...new Set(times)].sort())
  })

  it('an interrupted run is started again by another process', async () => {
    const times: Date[] = []
    const tasks = clients.map((leases) =>
      leases.schedule(
        'long',
        200,
        { restartInterrupted: true },
        (run) => times.push(run.scheduledFor) && untilAborted(run),
      ),
    )
    await (await waitPatientlyUntil('a run', () => tasks.find(({ lease }) => lease))).stop()
    await waitPatientlyUntil('the restart', () => times.length === 2)
    expect(times[1]).toEqual(times[0])
    await Promise.all(tasks.map(stop))
  })

  it('a failed run is retried by the next process, with its count', async () => {
    const time = new Date(Date.now() + 86_400_000)
    const attempts: number[] = []
    const retryFailed = ({ attempt }: { attempt: number }) => (attempts.push(attempt) < 3 ? 100 : null)
    const [a] = clients as [OperatorClient]
    for (const count of [1, 3]) {
      await using leases = createLeases({
        store: firstStore,
        prefix: 'app/',
        closeStore: false,
        ...TIMES,
        onEvent() {},
      })
      leases.schedule('retried', { nextRun: (after) => (after < time ? time : null) }, { retryFailed }, () => {
        throw new Error('broken')
      })
      if (count === 1) await leases.runNow('retried')
      const isStored = async () => ((await a.inspect('retried')).scheduleDetails?.runs[0]?.attempt ?? 1) >= count
      await waitPatientlyUntil(`attempt ${count}`, async () => attempts.length >= count && isStored())
    }
    expect(attempts).toEqual([1, 2, 3])
  })

  it('a set runs each time once within its limit, retries, and deletes the records of an unlisted entry', async () => {
    const limit = WITH_LIMIT.includes(name) ? 2 : 1
    // The mark is that of an earlier process, so the deletion need not wait.
    const stale = { claim: 'earlier', holder: 'earlier', ttlMs: 10 * 365 * 86_400_000 }
    const plant = async (key: string, meta: Record<string, number>) =>
      waitPatientlyUntil(key, async () => (await firstStore.acquire({ ...stale, key, meta })).is === 'granted')
    await plant('app/set:gone#last', { last: 1 })
    await plant('app/set:gone#ctrl', { control: 1, askedAt: 1 })
    const ids = [1, 2, 3, 4]
    const started: number[] = []
    const working = new Set<number>()
    let mostAtOnce = 0
    const options = {
      list: () => ids.map((id) => ({ id, cron: '0 0 29 2 *' })),
      limit,
      retryFailed: fixed({ delayMs: 50 }),
    }
    const sets = ['a', 'b'].map((holder) => {
      const leases = createLeases({
        store: firstStore,
        holder,
        prefix: 'app/',
        closeStore: false,
        ...TIMES,
        onEvent() {},
      })
      const set = scheduleEach(leases, 'set', options, async ({ id }) => {
        const isFirst = !started.includes(id)
        started.push(id)
        mostAtOnce = Math.max(mostAtOnce, working.add(id).size)
        await waitPatientlyUntil('the limit is reached', () => mostAtOnce >= limit)
        await leases.inspect('set:1').finally(() => working.delete(id))
        if (isFirst) throw new Error('broken')
      })
      return { leases: kept(leases, () => leases.close()), set }
    })
    await Promise.all(sets.map(({ set }) => set.refresh()))
    await Promise.all(ids.map((id) => sets[id % 2]?.leases.runNow(`set:${id}`)))
    const detailsOf = async (id: unknown) => (await clients[0]?.inspect(`set:${id}`))?.scheduleDetails
    for (const id of ids) await waitPatientlyUntil('a success', async () => (await detailsOf(id))?.lastSuccess)
    await waitPatientlyUntil('the deletion', async () => (await detailsOf('gone')) === undefined)
    await Promise.all(sets.map(({ set }) => set.stop()))
    expect([started.sort(), mostAtOnce]).toEqual([[1, 1, 2, 2, 3, 3, 4, 4], limit])
  })

  it('a set with the longest name stores its problem, or replaces an older one, and list hides the record', async () => {
    const [a] = clients as [OperatorClient]
    const longest = 'broken'.padEnd(Math.min(512, firstStore.capabilities.keyBytesMax) - 'app/#permits'.length, 'x')
    const older = {
      key: 'app/broken#health',
      claim: 'older',
      holder: 'older',
      ttlMs: 60_000,
      meta: { listProblem: 'old' },
    }
    await waitPatientlyUntil('the older record', async () => (await firstStore.acquire(older)).is === 'granted')
    await using leases = createLeases({ store: firstStore, prefix: 'app/', closeStore: false, ...TIMES, onEvent() {} })
    const list = () => Array.from({ length: 11 }, (_, id) => ({ id: `${id}${'"€\0\ud800'.repeat(99)}`, cron: '' }))
    for (const set of ['broken', longest]) scheduleEach(leases, set, { list }, () => {})
    for (const set of ['broken', longest]) {
      const stored = async () => JSON.stringify((await firstStore.inspect(`app/${set}#health`))?.meta ?? null)
      // This wait must end before the older record expires.
      await waitUntil('the problem', async () => (await stored()).includes('11 entries'), 50_000)
    }
    const broken = (await findProblems(a)).filter((problem) => problem.name === 'List broken')
    expect(broken.map(({ key }) => key).sort()).toEqual(['broken', longest])
    for await (const { key } of a.list({ prefix: 'broken' })) expect.unreachable(key)
  })

  it('inspect and list show the last run of a schedule, and not its register', async () => {
    const [a, b] = clients as [OperatorClient, OperatorClient]
    const task = a.schedule('shown', 200, (run) => run.markDone())
    await waitPatientlyUntil('a run', async () => (await b.inspect('shown')).schedule?.lastRun?.outcome === 'ok')
    await task.stop()
    // An acquire that was under way at the stop is withdrawn in the background.
    await waitPatientlyUntil('a free key', async () => (await b.inspect('shown')).holders.length === 0)
    const listed = []
    for await (const info of b.list({ prefix: 'shown' })) listed.push(info)
    expect(listed).toMatchObject([{ key: 'shown', holders: [], schedule: { lastRun: { holder: 'a' } } }])
  })

  it('an error with unusual characters is stored, and a paused schedule serves one request', async () => {
    const [a, b] = clients as [OperatorClient, OperatorClient]
    const shown = async () => (await b.inspect('failing')).scheduleDetails
    await using leases = createLeases({ store: firstStore, prefix: 'app/', closeStore: false, ...TIMES, onEvent() {} })
    const failing = leases.schedule('failing', 20, () => Promise.reject(new Error('"€\0\ud800'.repeat(999))))
    await waitPatientlyUntil('an error', async () => (await shown())?.runs.some(({ error }) => error?.includes('€')))
    await failing.stop()
    expect([await b.pause('failing'), await b.runNow('failing')]).toEqual([true, true])
    const times: Date[] = []
    const { requestedAt } = (await shown()) ?? {}
    const task = a.schedule('failing', 20, (run) => times.push(run.scheduledFor))
    await waitPatientlyUntil('a success', async () => (await shown())?.failuresInARow === 0)
    await task.stop()
    expect(times).toEqual([requestedAt])
  })

  it('an election records its term, and can be forgotten', async () => {
    const [a, b] = clients as [OperatorClient, OperatorClient]
    const record = () => firstStore.inspect('app/retired#terms')
    const task = a.elect('retired', untilAborted)
    await waitPatientlyUntil('the term', async () => Object((await record())?.meta).terms?.length === 1)
    await task.stop()
    await waitPatientlyUntil('its end', async () => Object((await record())?.meta).terms[0].ending === 'stopped')
    expect(await b.forget('retired')).toBe(true)
    expect((await record())?.state).not.toBe('held')
  })

  it('a list of keys is held together, and released together', async () => {
    const [a, b] = clients as [OperatorClient, OperatorClient]
    await a.hold(['seat:2', 'seat:1'], { waitMs: WAIT_MS }, async ({ grants }) => {
      expect(grants.map(({ key }) => key)).toEqual(['app/seat:1', 'app/seat:2'])
      for (const key of ['seat:1', 'seat:2']) expect((await b.inspect(key)).holders).toMatchObject([{ holder: 'a' }])
    })
    expect(await b.hold(['seat:1', 'seat:2'], { waitMs: WAIT_MS }, ({ keys }) => keys)).toEqual(['seat:1', 'seat:2'])
  })

  const errorMs = TIME_ERRORS_MS[name]
  if (errorMs !== undefined) {
    it("the store tells its server's time", async () => {
      const beforeMs = Date.now()
      const timeMs = await firstStore.timeMs?.('key')
      expect(timeMs).toBeGreaterThan(beforeMs - errorMs)
      expect(timeMs).toBeLessThan(Date.now() + errorMs)
    })

    it("machines that are two hours off say so, and go on with a job by the store's clock", async () => {
      const times: number[] = []
      for (const aheadMs of [0, 7_200_000, -7_200_000]) {
        const skews: number[] = []
        await using leases = createLeases({
          store: firstStore,
          closeStore: false,
          ...TIMES,
          clock: createSkewedClock(systemClock, { aheadMs }),
          onEvent: (event) => void (event.type === 'clock-skew' && skews.push(event.skewMs)),
        })
        const before = times.length
        const task = leases.schedule('skewed', 200, (run) => times.push(run.scheduledFor.getTime()))
        await waitPatientlyUntil('a run', () => times.length > before)
        await task.stop()
        expect(skews[0] ?? 0).toBeCloseTo(aheadMs, -5)
        expect(times.at(-1)).toBeCloseTo(Date.now(), -6)
      }
      expect(times).toEqual([...new Set(times)].sort())
    })
  }

  const RENEW_OFTEN = { renewEveryMs: 200 }

  it('a revoked holder keeps the key until it has finished', async () => {
    const [a, b] = clients as [OperatorClient, OperatorClient]
    const token = await a.hold('revoked', RENEW_OFTEN, async (lease) => {
      expect(await b.revoke('revoked')).toMatchObject([{ holder: 'a' }])
      await waitPatientlyUntil('the abort', () => lease.signal.aborted)
      expect([lease.signal.reason.reason, lease.held]).toEqual(['revoked', true])
      expect(await b.inspect('revoked')).toMatchObject({ holders: [{ holder: 'a' }], stopping: true })
      expect(await b.tryAcquire('revoked')).toBe(null)
      return lease.token
    })
    expect(await b.hold('revoked', { waitMs: WAIT_MS }, (lease) => lease.token)).toBeGreaterThan(token)
  })

  it('a holder that is revoked by force loses its lease', async () => {
    const [a, b] = clients as [OperatorClient, OperatorClient]
    const lease = await a.acquire('forced', RENEW_OFTEN)
    await b.revoke('forced', { force: true })
    await waitPatientlyUntil('the abort', () => lease.signal.aborted)
    expect(lease.held).toBe(false)
    expect(await b.inspect('forced')).toMatchObject({ holders: [], stopping: false })
  })

  it('the web UI shows a leader with its standby, a schedule, and how a term ended', async () => {
    const [a, b, c] = clients as [OperatorClient, OperatorClient, OperatorClient]
    const ui = createUi({ leases: c })
    const leader = a.elect('shown/leader', untilAborted)
    await waitPatientlyUntil('a leader', () => leader.lease)
    const others = [b.elect('shown/leader', untilAborted), b.schedule('shown/job', 3_600_000, () => {})]
    const standbys = ['nats', 'kubernetes', 'quorum'].includes(name) ? undefined : 1
    // The page pauses for many times the duration of a slow listing, so its first listings must find the schedule.
    await waitPatientlyUntil('the schedule', async () => (await c.inspect('shown/job')).schedule)
    const rows = await waitPatientlyUntil('both rows', async () => {
      const { rows } = await fetchListView(ui, { search: 'shown/' })
      return rows[0]?.waiting?.count === standbys && rows[1]?.schedule && rows
    })
    expect(rows).toMatchObject([{ kind: 'leader', holders: [{ holder: 'a' }] }, { kind: 'schedule' }])
    await leader.stop()
    const terms = async () => (await fetchKeyView(ui, 'shown/leader')).row.terms
    await waitPatientlyUntil('the next term', async () => (await terms()).length === 2)
    expect(await terms()).toMatchObject([{ holder: 'a', end: { how: 'released' } }, { holder: 'b' }])
    await Promise.all(others.map(stop))
  })

  const share = () => clients.map((leases) => leases.partition('orders', { count: 12, settleMs: 0 }))
  if (!WITH_LIMIT.includes(name)) it('partitions are refused', () => expect(share).toThrow('must support limit'))
  else
    it('partitions are shared evenly, and move when a process stops', async () => {
      const all = share()
      const shares = () => all.map(({ owned }) => owned.length).join()
      await waitPatientlyUntil('even shares', () => shares() === '4,4,4')
      await all[0]?.stop()
      await waitPatientlyUntil('the move', () => shares() === '0,6,6')
      expect(new Set(all.flatMap(({ owned }) => owned)).size).toBe(12)
    })

  // Pruning takes the records of the other tests too, so this one runs after them. etcd prunes a key only once the
  // marker of its release has expired, and the other two stores have no `prune`.
  if (!['etcd', 'kubernetes', 'quorum'].includes(name))
    it('the record of a forgotten task can be pruned', { concurrent: false }, async () => {
      const key = 'app/old#plan'
      await firstStore.acquire({
        key,
        claim: 'old',
        holder: 'old',
        ttlMs: 10 * 365 * 86_400_000,
        meta: encodePlan([1]),
      })
      expect(await clients[0]?.forget('old')).toBe(true)
      await waitPatientlyUntil('the record is gone', async () => {
        await Object(firstStore).prune({ olderThanMs: 0 })
        return (await firstStore.inspect(key)) === null
      })
    })
})
