// The lease store sends concurrent operations in one statement. Each must get the same outcome as if it were sent
// alone, and a batch must read only the rows of its own keys.

import { describe, expect, it } from 'vitest'
import type { PostgresStore } from '../../../../src/stores/postgres/index.js'
import { waitUntil } from '../../../servers/waiting.js'
import { disablePruning } from '../../shared/without-pruning.js'
import { acquireOrThrow, HOUR_MS, makeAcquireRequest, makeGrant, PostgresFixture, uniqueName } from '../harness.js'

const fixture = PostgresFixture.forSuite()

describe('batches of lease operations', () => {
  it("a key that the database's encoding cannot represent fails only its own acquire in a batch", async () => {
    await fixture.server.sql("create database latin encoding 'LATIN1' template template0 lc_collate 'C' lc_ctype 'C'")
    const store = fixture.createStore({}, fixture.createPool({}, fixture.server.url.replace(/postgres$/, 'latin')))
    await store.install()
    const keys = ['a', 'ä', '名', 'b', 'c']

    const results = await Promise.allSettled(keys.map((key) => store.acquire(makeAcquireRequest(key, 'a'))))

    expect(results.map(({ status }) => status)).toEqual([
      'fulfilled',
      'fulfilled',
      'rejected',
      'fulfilled',
      'fulfilled',
    ])
    const [error] = results.flatMap((result) => (result.status === 'rejected' ? [result.reason] : []))
    expect(error).toMatchObject({ outcome: 'none', message: expect.stringMatching(/UTF8/) })
  })

  // A batch of three acquires pauses at its first key. Meanwhile, another store releases the second key, and acquires
  // the third.
  it('a batch decides by the state of each row when it locks the row, not when the statement began', async () => {
    const table = uniqueName('changed')
    const store = fixture.createStore({ table })
    const otherStore = fixture.createStore({ table })
    const pausingKey = uniqueName()
    const freedKey = uniqueName()
    const takenKey = uniqueName()
    for (const key of [pausingKey, freedKey, takenKey]) await acquireOrThrow(store, key, 'old')
    for (const key of [pausingKey, takenKey]) await store.release(makeGrant(key, 'old'))

    // At the row of `pausingKey`, a trigger waits for an advisory lock that this test holds.
    await fixture.server.sql(`create function ${table}_stops() returns trigger language plpgsql as $$ begin
      if new.key = '${pausingKey}' then perform pg_advisory_xact_lock(4711); end if;
      return new;
    end $$`)
    await fixture.server.sql(
      `create trigger stops before update on ${table} for each row execute function ${table}_stops()`,
    )
    const pausingSession = fixture.createPool({ max: 1 })
    await pausingSession.query('select pg_advisory_lock(4711)')
    const batch = Promise.all(
      [pausingKey, freedKey, takenKey].map((key) => store.acquire(makeAcquireRequest(key, 'new'))),
    )
    await waitUntil('the batch that waits', async () => {
      const waits = await fixture.server.sql("select from pg_locks where locktype = 'advisory' and not granted")
      return waits.length > 0
    })

    // A token is the server's time, so this one marks a moment during the pause.
    const tokenDuringPause = await acquireOrThrow(otherStore, uniqueName(), 'clock')
    await otherStore.release(makeGrant(freedKey, 'old'))
    const takenToken = await acquireOrThrow(otherStore, takenKey, 'theirs')
    await pausingSession.query('select pg_advisory_unlock(4711)')

    const outcomes = await batch
    expect(outcomes).toMatchObject([
      { is: 'granted' },
      { is: 'granted' },
      { is: 'held', because: 'held', holder: 'holder of theirs', token: takenToken },
    ])
    expect(outcomes[1]?.token).toBeGreaterThan(tokenDuringPause)
    expect(await otherStore.inspect(freedKey)).toMatchObject({ claim: 'new', changes: 2, token: outcomes[1]?.token })
    expect(await otherStore.inspect(takenKey)).toMatchObject({ claim: 'theirs', changes: 2 })
  })

  it('a batch reads only the rows of its keys, even with a plan from when the table was small', async () => {
    // Pruning reads the rows of other keys, and autovacuum would analyze the table and thereby replace the plans.
    disablePruning()
    const table = uniqueName('grown')
    await fixture.createStore({ table }).install()
    const pool = fixture.createPool({ max: 1 })
    const store = fixture.createStore({ table, listen: false }, pool)
    await fixture.server.sql(`alter table ${table} set (autovacuum_enabled = off)`)
    const acquireRenewRelease = async (keys: readonly string[], claim: string) => {
      await Promise.all(keys.map((key) => acquireOrThrow(store, key, claim)))
      await store.renew(keys.map((key) => ({ key, claim, ttlMs: HOUR_MS })))
      await Promise.all(keys.map((key) => store.release(makeGrant(key, claim))))
    }

    // Postgres caches a plan after five executions. The table grows only after that.
    await acquireOrThrow(store, 'one', 'a')
    await fixture.server.sql(`analyze ${table}`)
    for (let round = 0; round < 8; round++) await acquireRenewRelease(['k1', 'k2', `old ${round}`], `early ${round}`)
    await pool.query(`insert into ${table} (key, token) select 'more' || n, 1 from generate_series(1, 5000) n`)

    const countRowsRead = async () => {
      await pool.query('select pg_stat_force_next_flush()').catch(() => {}) // new in Postgres 15
      const { rows } = await pool.query(
        'select coalesce(sum(idx_tup_read + seq_tup_read), 0)::int as n from pg_stat_user_indexes i join pg_stat_user_tables t using (relid) where i.relname = $1',
        [table],
      )
      return rows[0].n as number
    }
    // A session reports all its counts together, so those of the early rounds have arrived once the insert is counted.
    await waitUntil('the count of the insert', async () => {
      await countRowsRead()
      const { rows } = await pool.query('select n_tup_ins from pg_stat_user_tables where relname = $1', [table])
      return Number(rows[0].n_tup_ins) >= 5_000
    })
    const rowsReadBefore = await countRowsRead()
    await acquireRenewRelease(['k1', 'k2', 'new 1', 'new 2'], 'late')

    // The statistics are updated asynchronously, so this waits for the count to rise.
    const rowsRead = await waitUntil('the count', async () => Math.max(0, (await countRowsRead()) - rowsReadBefore))
    expect(rowsRead).toBeLessThan(100)
  })

  it('batches have the same outcomes as single operations in random histories', async () => {
    const batchedStore = fixture.createStore({ table: uniqueName('together') })
    const sequentialStore = fixture.createStore({ table: uniqueName('apart') })
    const keys = Array.from({ length: 12 }, (_, i) => `key ${i}`)

    // A linear congruential generator with a fixed seed, so that a failure repeats.
    let seed = 7
    const randomBelow = (limit: number) => {
      seed = (seed * 1103515245 + 12345) % 2 ** 31
      return Math.floor((seed / 2 ** 31) * limit)
    }
    /** Omits the fields that depend on the server's clock. */
    const withoutTimes = (outcomes: unknown) =>
      JSON.parse(
        JSON.stringify(outcomes, (name, value) => (['token', 'remainingMs'].includes(name) ? undefined : value)),
      )

    for (let round = 0; round < 60; round++) {
      // A round runs one operation on all keys. Every ten rounds, three new claims replace the previous ones.
      const operation = ['acquire', 'acquire', 'release', 'renew or withdraw'][randomBelow(4)]
      const generation = Math.floor(round / 10)
      const requests = keys.map((key) => ({
        key,
        claim: `${'abc'[randomBelow(3)]}${generation}`,
        variant: randomBelow(5),
      }))
      const send = async (store: PostgresStore, { key, claim, variant }: (typeof requests)[number]) => {
        if (operation === 'acquire') {
          const options = [{}, {}, { queue: { pollMs: HOUR_MS } }, { replaces: `b${generation}` }, { meta: 1 }][variant]
          return store.acquire(makeAcquireRequest(key, claim, options))
        }
        if (operation === 'release') return store.release(makeGrant(key, claim))
        return variant === 0 ? store.withdraw(key, claim) : (await store.renew([{ key, claim, ttlMs: HOUR_MS }]))[0]
      }

      const batchedOutcomes = await Promise.all(requests.map((request) => send(batchedStore, request)))
      const sequentialOutcomes: unknown[] = []
      for (const request of requests) sequentialOutcomes.push(await send(sequentialStore, request))

      expect(withoutTimes(batchedOutcomes), `round ${round}, ${operation}`).toEqual(withoutTimes(sequentialOutcomes))
    }
  })
})
