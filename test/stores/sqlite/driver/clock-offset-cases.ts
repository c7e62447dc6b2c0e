// The store's time is the wall clock plus an offset in the file. Each case starts just after the wall clock was set
// back by an hour. The store notices that, and raises the offset, only when it uses a key that was written before the
// jump. Leases and records that were created in between must not expire early.
import assert from 'node:assert/strict'
import { systemClock } from '../../../../src/core/clock.js'
import { sqliteRecords } from '../../../../src/stores/sqlite/index.js'
import { createFaultyDriver, makeAcquireRequest, type SqliteCase, type SqliteFixture } from '../harness.js'

const HOUR_MS = 3_600_000
const TTL_MS = 30_000

/** Acquires three keys, and then sets the clock back. The holders of the two `dead` keys never renew them. */
async function setClockBack({ createStore, connect, path, Database }: SqliteFixture) {
  let wallMs = 1_800_000_000_000
  const clock = { ...systemClock, wallMs: () => wallMs }
  const store = createStore({ clock })
  const db = connect()
  const recordStatements: string[] = []
  const RecordingDatabase = createFaultyDriver(Database, (sql) => void recordStatements.push(sql))
  const records = sqliteRecords({ path, Database: RecordingDatabase, clock, synchronous: 'normal' })
  const acquire = async (key: string, claim: string, limit = 1) =>
    (await store.acquire(makeAcquireRequest(key, claim, { ttlMs: TTL_MS, limit }))).is

  await acquire('earlier', 'a')
  await acquire('dead', 'a')
  await acquire('dead and shared', 'a', 2)
  wallMs -= HOUR_MS

  const beginRequest = { fingerprint: 'f', holder: 'h', ttlMs: TTL_MS, retentionMs: TTL_MS, takeOver: false }
  return {
    store,
    db,
    records,
    /** The SQL that `records` has run. */
    recordStatements,
    acquire,
    advance: (ms: number) => (wallMs += ms),
    /** Uses a key from before the jump, so that the store notices the jump. */
    raiseOffset: () => acquire('earlier', 'b'),
    begin: async (key: string, claim: string, retentionMs = TTL_MS) =>
      (await records.begin({ ...beginRequest, key, claim, retentionMs })).is,
    finish: (key: string, claim: string, retentionMs = TTL_MS) =>
      records.finish({ key, claim }, { is: 'returned', text: '1' }, retentionMs),
  }
}

type ClockJumpFixture = Awaited<ReturnType<typeof setClockBack>>

const afterClockJump = (name: string, run: (fixture: ClockJumpFixture) => Promise<void>): SqliteCase => ({
  name: `after the clock is set back, ${name}`,
  async run(sqliteFixture) {
    const fixture = await setClockBack(sqliteFixture)
    await run(fixture).finally(() => fixture.records.close())
  },
})

export const clockOffsetCases: readonly SqliteCase[] = [
  ...[1, 2].map((limit) =>
    afterClockJump(`new leases with a limit of ${limit} last exactly their TTL (G1)`, async (fixture) => {
      for (let i = 0; i < limit; i++) await fixture.acquire('k', `holder ${i}`, limit)
      await fixture.raiseOffset()

      fixture.advance(TTL_MS - 1)
      assert.equal(await fixture.acquire('k', 'rival', limit), 'held')

      fixture.advance(1)
      assert.equal(await fixture.acquire('k', 'rival', limit), 'granted')
    }),
  ),
  afterClockJump('leases from before the jump expire on time', async (fixture) => {
    await fixture.raiseOffset()

    fixture.advance(TTL_MS)
    for (const key of ['dead', 'dead and shared']) assert.equal((await fixture.store.inspect(key))?.state, 'free')
  }),
  afterClockJump('damaged rows do not keep other leases from being extended', async (fixture) => {
    for (const key of ['a', 'b', 'c', 'k']) await fixture.acquire(key, 'a', 2)
    // The rows get invalid JSON, JSON without a list of holders, and an invalid queue with a token above 2^53.
    fixture.db.exec(`UPDATE holdfast_lease SET meta = '{' WHERE key = 'a';
      UPDATE holdfast_lease SET meta = '{}' WHERE key = 'b';
      UPDATE holdfast_lease SET queue = '{', token = 1 << 60 WHERE key = 'c'`)
    await fixture.raiseOffset()

    assert.equal(await fixture.acquire('k', 'rival'), 'held')
  }),
  afterClockJump('new idempotency runs and results keep their remaining time', async (fixture) => {
    // A running record must be extended even if its retention is far longer than the jump.
    await fixture.begin('running', 'a', 1_000 * HOUR_MS)
    await fixture.begin('done', 'a')
    await fixture.finish('done', 'a')
    await fixture.raiseOffset()

    for (const key of ['running', 'done']) {
      assert.equal((await fixture.records.inspect(key))?.remainingMs, TTL_MS)
      assert.equal(await fixture.begin(key, 'b'), key)
    }
  }),
  afterClockJump('a stored result loses at most 1% of its retention', async (fixture) => {
    for (const hours of [99, 100]) {
      await fixture.begin(`${hours}`, 'a')
      await fixture.finish(`${hours}`, 'a', hours * HOUR_MS)
    }
    await fixture.raiseOffset()

    // The result with 99 hours is extended. The one with 100 hours is not, and so loses the hour of the jump.
    for (const key of ['99', '100']) assert.equal((await fixture.records.inspect(key))?.remainingMs, 99 * HOUR_MS)
  }),
  afterClockJump('a new idempotency run uses the raised offset', async (fixture) => {
    await fixture.raiseOffset()

    await fixture.begin('k', 'a')
    assert.equal(await fixture.begin('k', 'b'), 'running')

    // Only the slow path writes with REPLACE.
    fixture.recordStatements.length = 0
    await fixture.finish('k', 'a')
    assert.ok(
      !fixture.recordStatements.some((sql) => sql.startsWith('REPLACE')),
      'the fast path should be in use again',
    )
  }),
  afterClockJump('a result is stored with the raised offset', async (fixture) => {
    await fixture.begin('k', 'a', 2 * HOUR_MS)
    await fixture.raiseOffset()

    await fixture.finish('k', 'a')
    assert.equal(await fixture.begin('k', 'b'), 'done')
  }),
]
