// The clock is set back by an hour. The file's offset rises only later, when a key from before that step is used.
import assert from 'node:assert/strict'
import { systemClock } from '../../../../src/core/clock.js'
import { sqliteRecords } from '../../../../src/stores/sqlite/index.js'
import { createFaultyDriver, makeAcquireRequest, type SqliteCase, type SqliteFixture } from '../harness.js'
import { createOlderProcess } from './release-1.6.js'

const HOUR_MS = 3_600_000
const TTL_MS = 30_000

async function setBack({ createStore: open, connect: raw, path, Database }: SqliteFixture) {
  let wallMs = 1_800_000_000_000
  const clock = { ...systemClock, wallMs: () => wallMs }
  const [store, db] = [open({ clock }), raw()]
  const statements: string[] = []
  const Watched = createFaultyDriver(Database, (sql) => void statements.push(sql))
  const records = sqliteRecords({ path, Database: Watched, clock, synchronous: 'normal' })
  const acquire = async (key: string, claim: string, limit = 1) =>
    (await store.acquire(makeAcquireRequest(key, claim, { ttlMs: TTL_MS, limit }))).is
  await acquire('earlier', 'a')
  await acquire('dead', 'a')
  await acquire('dead and shared', 'a', 2)
  wallMs -= HOUR_MS
  const run = { fingerprint: 'f', holder: 'h', ttlMs: TTL_MS, retentionMs: TTL_MS, takeOver: false }
  return {
    store,
    db,
    records,
    statements,
    acquire,
    older: createOlderProcess(db, clock, TTL_MS),
    advance: (ms: number) => (wallMs += ms),
    raiseOffset: () => acquire('earlier', 'b'),
    begin: async (key: string, claim: string, retentionMs = TTL_MS) =>
      (await records.begin({ ...run, key, claim, retentionMs })).is,
    finish: (key: string, claim: string, retentionMs = TTL_MS) =>
      records.finish({ key, claim }, { is: 'returned', text: '1' }, retentionMs),
  }
}

const afterStep = (name: string, run: (file: Awaited<ReturnType<typeof setBack>>) => Promise<void>): SqliteCase => ({
  name: `after the clock is set back, ${name}`,
  async run(fixture) {
    const file = await setBack(fixture)
    await run(file).finally(() => file.records.close())
  },
})

export const clockOffsetCases: readonly SqliteCase[] = [
  ...[1, 2].map((limit) =>
    afterStep(`new leases with a limit of ${limit} last exactly their TTL, also for 1.6.0 (G1)`, async (file) => {
      for (let i = 0; i < limit; i++) await file.acquire('k', `holder ${i}`, limit)
      await file.raiseOffset()
      file.advance(TTL_MS - 1)
      assert.equal(await file.acquire('k', 'rival', limit), 'held')
      assert.equal(file.older.acquire('k'), false)
      file.advance(1)
      assert.equal(await file.acquire('k', 'rival', limit), 'granted')
    }),
  ),
  afterStep('a new lease of 1.6.0 stays held, and can be renewed (G1)', async (file) => {
    assert.ok(file.older.acquire('k'))
    await file.raiseOffset()
    assert.equal(await file.acquire('k', 'rival'), 'held')
    assert.ok(file.older.renew('k'))
  }),
  afterStep('earlier leases expire in time, and 1.6.0 does not raise the offset again', async (file) => {
    await file.raiseOffset()
    file.advance(TTL_MS)
    for (const key of ['dead', 'dead and shared']) assert.equal((await file.store.inspect(key))?.state, 'free')
    await file.acquire('k', 'a')
    assert.ok(file.older.acquire('dead'))
    assert.equal(file.older.acquire('k'), false)
  }),
  afterStep('damaged rows do not keep other leases from being extended', async (file) => {
    for (const key of ['a', 'b', 'c', 'k']) await file.acquire(key, 'a', 2)
    file.db.exec(`UPDATE holdfast_lease SET meta = '{' WHERE key = 'a';
      UPDATE holdfast_lease SET meta = '{}' WHERE key = 'b';
      UPDATE holdfast_lease SET queue = '{', token = 1 << 60 WHERE key = 'c'`)
    await file.raiseOffset()
    assert.equal(await file.acquire('k', 'rival'), 'held')
  }),
  afterStep('new runs and results keep their time, also those of 1.6.0', async (file) => {
    await file.begin('running', 'a', 1_000 * HOUR_MS)
    await file.begin('done', 'a')
    await file.finish('done', 'a')
    assert.ok(file.older.begin('older running') && file.older.begin('older done') && file.older.finish('older done'))
    await file.raiseOffset()
    for (const key of ['running', 'done', 'older running', 'older done']) {
      assert.equal((await file.records.inspect(key))?.remainingMs, TTL_MS)
      assert.equal(await file.begin(key, 'b'), key.replace('older ', ''))
    }
    assert.ok(file.older.finish('older running'))
  }),
  afterStep('a result loses at most a hundredth of its retention', async (file) => {
    for (const hours of [99, 100]) {
      await file.begin(`${hours}`, 'a')
      await file.finish(`${hours}`, 'a', hours * HOUR_MS)
    }
    await file.raiseOffset()
    for (const key of ['99', '100']) assert.equal((await file.records.inspect(key))?.remainingMs, 99 * HOUR_MS)
  }),
  ...['this release', '1.6.0'].flatMap((release) => [
    afterStep(`a run begins with the offset that ${release} has raised`, async (file) => {
      await (release === '1.6.0' ? file.older.acquire('earlier') : file.raiseOffset())
      await file.begin('k', 'a')
      assert.equal(await file.begin('k', 'b'), 'running')
      file.statements.length = 0
      await file.finish('k', 'a')
      assert.ok(!file.statements.some((sql) => sql.startsWith('REPLACE')), 'the fast path is in use again')
    }),
    afterStep(`a result is stored with the offset that ${release} has raised`, async (file) => {
      await file.begin('k', 'a', 2 * HOUR_MS)
      await (release === '1.6.0' ? file.older.acquire('earlier') : file.raiseOffset())
      await file.finish('k', 'a')
      assert.equal(await file.begin('k', 'b'), 'done')
    }),
  ]),
]
