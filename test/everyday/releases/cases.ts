// The stored data that two releases share. In every case, `a` writes first, and so installs its tables and functions,
// and `b` continues.
import { once } from 'node:events'
import { expect, onTestFinished } from 'vitest'
import { deferred } from '../../../src/core/deferred.js'
import { waitUntil } from '../../servers/waiting.js'
import type { AppInstance, StoreName } from './app-instance.js'

interface Case {
  readonly title: string
  readonly kinds: readonly StoreName[]
  /** The first release with the feature. */
  readonly since: string
  run(a: AppInstance, b: AppInstance): Promise<void>
}

const SQL_SERVERS: StoreName[] = ['postgres', 'mysql']
const DATABASES: StoreName[] = [...SQL_SERVERS, 'redis', 'mongodb', 'sqlite']
export const ALL_STORES: StoreName[] = [...DATABASES, 'etcd', 'nats', 'kubernetes']
const RARELY = '0 3 29 2 *'
const VALUE = { at: new Date(1e12), big: 2n ** 70n, tags: new Set(['é']), bytes: Buffer.from([0, 255]) }

export const cases: Case[] = []

function on(kinds: readonly StoreName[], title: string, run: Case['run'], since = '1.0.0'): void {
  cases.push({ title, kinds, run, since })
}

on(ALL_STORES, 'a lock excludes, is adopted, and passes to its waiter', async (a, b) => {
  const first = await a.leases.acquire('lock é', { meta: { by: 'a' } })
  expect(await b.leases.tryAcquire('lock é')).toBeNull()
  expect((await b.leases.inspect('lock é')).holders).toMatchObject([{ token: first.token, meta: { by: 'a' } }])
  const adopted = await b.leases.adopt(first.detach())
  const waiting = a.leases.hold('lock é', { waitMs: 60_000 }, ({ token }) => token)
  await adopted.renew()
  expect(await adopted.release()).toMatchObject({ is: 'released' })
  expect(await waiting).toBeGreaterThan(first.token)
})

on(DATABASES, 'a semaphore counts the holders of both', async (a, b) => {
  const take = ({ leases }: AppInstance) => leases.tryAcquire('semaphore', { limit: 2 })
  const held = [await take(a), await take(b)]
  expect([await take(a), await take(b)]).toEqual([null, null])
  for (const lease of held) expect(await lease?.release()).toMatchObject({ is: 'released' })
})

on([...DATABASES, 'etcd'], "a fence rejects the other's stale token", async (a, b) => {
  const write = ({ leases, fenced }: AppInstance) =>
    leases.hold('fence', ({ grant }) => fenced(grant).then(() => grant))
  const [stale] = [await write(a), await write(b)]
  await expect(a.fenced(stale)).rejects.toMatchObject({ code: 'STALE_TOKEN' })
})

/** Keeps a transaction of `a` open until a newer holder in `b` has reported its wait. */
async function waitAtFence(
  a: AppInstance,
  b: AppInstance,
  key: 'fenced' | 'admitted',
  report: object = {},
): Promise<void> {
  const grantOf = (token: number) => ({ key, token, claim: `claim ${token}`, holder: 'a test' })
  const order: string[] = []
  let waiting: Promise<unknown> | undefined
  await a[key](grantOf(1), async () => {
    waiting ??= b.fenced(grantOf(2), () => order.push('b'))
    await expect
      .poll(() => b.fenceEvents)
      .toContainEqual(expect.objectContaining({ type: 'fence-blocked', key, ...report }))
    order.push('a')
  })
  await waiting
  expect(order).toEqual(['a', 'b'])
  await expect(a[key](grantOf(1))).rejects.toMatchObject({ code: 'STALE_TOKEN' })
}

on([...SQL_SERVERS, 'mongodb'], "a new holder waits for the other's open fenced transaction", (a, b) =>
  waitAtFence(a, b, 'fenced'),
)

on(SQL_SERVERS, "a new holder waits for the other's admit, and recognizes an earlier holder", (a, b) =>
  waitAtFence(a, b, 'admitted', { because: 'earlier-holder' }),
)

on(DATABASES, 'a request is in progress for the other, and is then replayed', async (a, b) => {
  const [started, finish] = [deferred(), deferred()]
  const post = ({ api, records, holder }: AppInstance) => {
    const handle = api.idempotent(records, { scope: () => 'user:7', ttlMs: 600_000 })(async () => {
      started.resolve()
      if (holder === 'a') await finish.promise
      return new Response(holder, { status: 201, headers: { location: '/orders/1' } })
    })
    const headers = { 'idempotency-key': 'order-1', 'content-type': 'application/json' }
    return handle(new Request('http://shop.test/orders?x=1', { method: 'POST', headers, body: '{"n":1}' }))
  }
  const first = post(a)
  await started.promise
  expect(await (await post(b).finally(finish.resolve)).text()).toContain('IN_PROGRESS')
  const replay = await first.then(() => post(b))
  expect([replay.status, replay.headers.get('location'), await replay.text()]).toEqual([201, '/orders/1', 'a'])
})

on(DATABASES, 'an unknown outcome is reported by the other, and taken over', async (a, b) => {
  const order = { key: 'order-2', fingerprint: 'f', waitMs: 0 }
  const fail = () => Promise.reject(new Error('on purpose'))
  await expect(a.api.once(a.records, { ...order, onFailure: () => 'unknown' }, fail)).rejects.toThrow('on purpose')
  await expect(b.api.once(b.records, order, fail)).rejects.toMatchObject({ code: 'UNKNOWN_OUTCOME' })
  expect(await b.api.once(b.records, { ...order, onUnknown: 'run' }, ({ attempt }) => attempt)).toBe(2)
  expect(await a.api.once(a.records, order, fail)).toBe(2)
})

on(ALL_STORES, "a schedule keeps its history and its pause, and serves the other's request", async (a, b) => {
  const details = async ({ leases }: AppInstance) => (await leases.inspect('job')).scheduleDetails
  const failing = a.leases.schedule('job', RARELY, () => Promise.reject(new Error('on purpose')))
  await a.leases.runNow('job')
  const failed = await waitUntil('a fails', async () => (await details(a))?.runs.find(({ outcome }) => outcome))
  await failing.stop()
  await a.leases.pause('job')
  await a.leases.runNow('job', { retry: true })
  expect(await details(b)).toMatchObject({ pausedAt: expect.any(Date), failuresInARow: 1 })
  const times: Date[] = []
  b.leases.schedule('job', RARELY, ({ scheduledFor }) => void times.push(scheduledFor))
  await waitUntil('a sees the retry', async () => (await details(a))?.failuresInARow === 0)
  expect([times, (await details(a))?.runs.at(-1)]).toEqual([[failed.scheduledFor], failed])
})

// Releases up to 1.9.0 do not know the `local` field that a run in a time zone stores, and drop it when they write.
on(ALL_STORES, "a schedule in a time zone continues after the other's run, and repeats none", async (a, b) => {
  const everySecond = { cron: '* * * * * *', timezone: 'Asia/Kolkata' }
  const times: number[] = []
  for (const { leases, store, holder, isThisVersion } of [a, b, a]) {
    const runsBefore = times.length
    const task = leases.schedule('zoned', everySecond, ({ scheduledFor }) => void times.push(scheduledFor.getTime()))
    await waitUntil(`${holder} runs`, () => times.length > runsBefore).finally(() => task.stop())

    const { last, local, past } = Object((await store.inspect('zoned#last', { timeoutMs: 30_000 })).meta)
    if (isThisVersion) expect(local).toEqual({ time: last, timezone: 'Asia/Kolkata', offsetMs: 5.5 * 3_600_000 })
    if (runsBefore > 0) expect(past.runs).toContainEqual(expect.objectContaining({ time: times[runsBefore - 1] }))
  }
  expect(times).toEqual([...new Set(times)].sort((first, second) => first - second))
})

on(
  DATABASES,
  "a set of schedules waits for the other's permits",
  async (a, b) => {
    const [started, finish] = [[] as string[], deferred()]
    const start = ({ api, leases, holder }: AppInstance, ids: number[]) => {
      const list = () => ids.map((id) => ({ id, cron: '* * * * * *' }))
      const set = api.scheduleEach(leases, 'reports', { list, limit: 2 }, () => {
        started.push(holder)
        return finish.promise
      })
      onTestFinished(() => {
        finish.resolve()
        return set.stop()
      })
      return set
    }
    const first = start(a, [1, 2])
    await waitUntil('a has both permits', () => started.length === 2)
    start(b, [1, 2, 3])
    await waitUntil('b waits for a permit', async () => (await b.leases.inspect('reports#permits')).waiting?.[0])
    expect(started).toEqual(['a', 'a'])
    finish.resolve()
    await first.stop()
    await waitUntil('b runs', () => started.includes('b'))
  },
  '1.2.0',
)

on(['redis'], 'partitions are shared, and an id has one owner', async (a, b) => {
  const both = [a, b].map(({ leases }) =>
    leases.partition('orders', { count: 4, settleMs: 0 }, ({ signal }) => once(signal, 'abort')),
  )
  await waitUntil('each owns two', () => both.every(({ owned }) => owned.length === 2))
  for (const id of 'abcdefgh') expect(both.filter((orders) => orders.leaseOf(id))).toHaveLength(1)
})

on(['redis'], 'each invalidation reaches the other, and no entry is misread', async (a, b) => {
  const key = { id: 1, at: new Date(0), names: ['é:{}'], isNet: true }
  for (const consistency of ['read-after-write', 'eventual', 'strong'] as const) {
    let version = 0
    const options = { consistency, load: (_: object) => ({ ...VALUE, version }), tags: () => ['all'], ttlMs: 600_000 }
    const [writer, reader] = [a.cache.namespace(consistency, options), b.cache.namespace(consistency, options)]
    for (const invalidate of [() => writer.invalidate(key), () => a.cache.invalidateTag('all'), () => writer.clear()]) {
      for (const rows of [writer, reader, reader]) expect(await rows.get(key)).toEqual({ ...VALUE, version })
      version++
      await invalidate()
      await writer.get(key)
      await waitUntil(`${consistency}: ${invalidate}`, async () => (await reader.get(key)).version === version)
    }
  }
})

on(SQL_SERVERS, "a follower continues at the other's position, in the other's change log", async (a, b) => {
  async function follow({ changes }: AppInstance, cache: AppInstance['cache']) {
    const rows: unknown[] = []
    const follower = await cache.follow(changes(), { users: (row) => void rows.push(row) })
    onTestFinished(() => follower.close())
    return { rows, follower }
  }
  await a.sql.query('create table users (id int primary key, name text)')
  // This follower leaves its position in Redis, and that of the cache in memory then writes the log.
  await (await follow(a, a.cache)).follower.close()
  const inMemory = a.api.createCache()
  onTestFinished(() => inMemory.close())
  const writer = await follow(a, inMemory)
  await a.sql.query("insert into users values (1, 'é')")
  await expect.poll(() => writer.rows).toContainEqual({ id: 1, name: 'é' })
  const reader = await follow(b, b.cache)
  await expect.poll(() => reader.rows).toContainEqual({ id: 1, name: 'é' })
  await b.sql.query("insert into users values (2, 'b')")
  for (const { rows } of [writer, reader]) await expect.poll(() => rows).toContainEqual({ id: 2, name: 'b' })
})

on(['postgres'], "a journal's value is saved by the other", async (a, b) => {
  const saved: unknown[] = []
  const carts = (
    { api, cache, sql }: AppInstance,
    save: (tx: unknown, entries: readonly unknown[]) => Promise<unknown>,
  ) => cache.namespace('carts', { load: (_: object) => VALUE, writeBehind: api.postgresJournal(sql, { save }) })
  await carts(a, () => Promise.reject(new Error('on purpose'))).set({ id: 1 }, VALUE)
  carts(b, async (_, entries) => saved.push(...entries))
  await expect.poll(() => saved).toEqual([[{ id: 1 }, VALUE]])
})
