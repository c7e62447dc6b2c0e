// Records in Postgres under all cases, on a real server, with each client and behind PgBouncer; and what only
// Postgres can do.
import type pg from 'pg'
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest'
import { once } from '../../../../src/idempotency/index.js'
import { postgresRecords, postgresRecordsSchema } from '../../../../src/stores/postgres/index.js'
import { expectReadsGoldenRecords, goldenRecords } from '../../../idempotency/golden.js'
import { expectSameAsProtocol } from '../../../idempotency/histories.js'
import { beginOrThrow, makeBeginRequest } from '../../../idempotency/record-cases.js'
import { defineRecordTests } from '../../../idempotency/run-cases.js'
import { defineOnceInTransactionTests } from '../../../idempotency/transaction-cases.js'
import { PgBouncer, PostgresServer } from '../../../servers/postgres.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import { createLenientClock } from '../../shared/sql/timing.js'
import { type ConnectedClient, clientKinds, createPgPool, getClientKind } from '../clients.js'

const PATIENT = { timeoutMs: 30_000 }

let server: PostgresServer
let bouncer: PgBouncer
let pool: pg.Pool

beforeAll(async () => {
  server = await PostgresServer.start()
  bouncer = await PgBouncer.start(server)
  pool = createPgPool(server.url, { max: 10 })
})
afterAll(async () => {
  await pool?.end()
  await bouncer?.stop()
  await server?.stop()
})

function withCases(name: string, connect: () => ConnectedClient): void {
  describe(name, () => {
    let connected: ConnectedClient
    let cases = 0
    beforeAll(() => {
      connected = connect()
    })
    afterAll(() => connected?.close())
    defineRecordTests(name, async () => {
      const table = `${name} case ${cases++}`
      const open = () => postgresRecords(connected.client, { table, clock: createLenientClock() })
      await open().install()
      const passMs = async (ms: number) => {
        await pool.query(`update "${table}" set term_us = term_us - $1, keep_us = keep_us - $1`, [ms * 1_000])
      }
      return { records: open(), other: open(), unitMs: 120_000, passMs, close: async () => {} }
    })
  })
}

withCases('pg', () => getClientKind('pg').open(server.url))
withCases('postgres.js', () => getClientKind('postgres.js').open(server.url))
if (process.env.HOLDFAST_SOAK === '1') withCases('pg behind PgBouncer', () => getClientKind('pg').open(bouncer.url))

defineOnceInTransactionTests('postgres', async () => {
  const table = `account ${Math.random()}`
  await server.sql(`create table "${table}" (balance int)`)
  await server.sql(`insert into "${table}" values (1000)`)
  return {
    records: postgresRecords(pool, { table: `records of ${table}` }),
    async transaction(body) {
      const tx = await pool.connect()
      try {
        await tx.query('begin')
        const value = await body(tx)
        await tx.query('commit')
        return value
      } catch (error) {
        await tx.query('rollback')
        throw error
      } finally {
        tx.release()
      }
    },
    debit: async (tx) => {
      await (tx as pg.PoolClient).query(`update "${table}" set balance = balance - 100`)
    },
    readBalance: async () => (await server.sql<{ balance: number }>(`select balance from "${table}"`))[0]?.balance ?? 0,
    nonTransaction: pool,
    close: async () => {},
  }
})

describe('postgres records', () => {
  it('Postgres records match the protocol on random histories', async () => {
    const records = postgresRecords(pool, { table: 'histories' })
    await records.install()
    const passes = async (keys: readonly string[], ms: number) => {
      const age = 'update histories set term_us = term_us - $2, keep_us = keep_us - $2 where key = any($1)'
      await pool.query(age, [keys, ms * 1_000])
    }
    await expectSameAsProtocol(records, passes, 100)
  })

  it('behind PgBouncer, concurrent calls run each key once', async () => {
    const through = createPgPool(bouncer.url)
    const records = postgresRecords(through, { table: 'bounced' })
    const work = vi.fn(({ key }: { key: string }) => key)
    const keys = Array.from({ length: 60 }, (_, i) => `key ${i % 20}`)
    const results = keys.map((key) => once(records, { key, fingerprint: 'f', waitMs: 30_000 }, work))
    expect(await Promise.all(results)).toEqual(keys)
    expect(work).toHaveBeenCalledTimes(20)
    await records.close()
    await through.end()
  })

  it('read what version 1 wrote (golden)', async () => {
    await server.sql(`create table golden (key text collate "C" primary key, state smallint not null,
      fingerprint text collate "C" not null, claim text collate "C" not null, holder text not null, token bigint not null,
      attempt int not null, after_unknown boolean not null, term_us bigint not null, keep_us bigint not null, end_text text)`)
    for (const { key, state, fingerprint, claim, holder, token, attempt, afterUnknown, ...rest } of goldenRecords) {
      const { expiresUs, keepUs, text } = rest
      const values = [key, state, fingerprint, claim, holder, token, attempt, afterUnknown, expiresUs, keepUs, text]
      await server.sql('insert into golden values ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11)', values)
    }
    await expectReadsGoldenRecords(postgresRecords(pool, { table: 'golden', migrate: false }))
  })

  it('concurrent first uses create the schema and the table once', async () => {
    const pools = Array.from({ length: 20 }, () => createPgPool(server.url, { max: 1 }))
    const all = pools.map((one) => postgresRecords(one, { schema: 'to be "made"', table: 'r' }))
    const answers = await Promise.all(all.map((records) => records.begin(makeBeginRequest({ key: 'first' }))))
    expect(answers.filter(({ is }) => is === 'run')).toHaveLength(1)
    await Promise.all(pools.map((one) => one.end()))
  })

  it('are not made without migrate; the SQL for it can be run by hand, twice', async () => {
    const records = postgresRecords(pool, { table: 'by hand', migrate: false })
    await expect(records.begin(makeBeginRequest())).rejects.toMatchObject({
      outcome: 'none',
      message: expect.stringMatching(/postgresRecordsSchema/),
    })
    for (let i = 0; i < 2; i++) await server.sql(postgresRecordsSchema({ table: 'by hand' }))
    await beginOrThrow(records, makeBeginRequest())
  })

  it.each(['repeatable read', 'serializable'])('hold when the default isolation is %s', async (isolation) => {
    const strict = createPgPool(server.url, {
      max: 20,
      options: `-c default_transaction_isolation=${isolation.replace(' ', '\\ ')}`,
    })
    const records = postgresRecords(strict, { table: `under ${isolation}` })
    await records.install()
    for (let round = 0; round < 10; round++) {
      const asked = Array.from({ length: 20 }, () => records.begin(makeBeginRequest({ key: `k${round}` })))
      expect((await Promise.all(asked)).filter(({ is }) => is === 'run')).toHaveLength(1)
    }
    await strict.end()
  })

  it('hold when sessions are read-only by default', async () => {
    const readOnly = createPgPool(server.url, { options: '-c default_transaction_read_only=on' })
    const records = postgresRecords(readOnly, { table: 'read only' })
    await server.sql(postgresRecordsSchema({ table: 'read only' }))
    expect(await once(records, { key: 'k', fingerprint: 'f' }, () => 1)).toBe(1)
    await readOnly.end()
  })

  it('are the same whatever the time zones of the sessions', async () => {
    const seoul = createPgPool(server.url, { options: '-c timezone=Asia/Seoul' })
    const york = createPgPool(server.url, { options: '-c timezone=America/New_York' })
    const [one, two] = [seoul, york].map((zone) => postgresRecords(zone, { table: 'zones' }))
    await beginOrThrow(one as never, makeBeginRequest({ ttlMs: 60_000 }))
    expect(await two?.begin(makeBeginRequest())).toMatchObject({ is: 'running' })
    await server.sql('update zones set term_us = term_us - 60000000')
    expect(await two?.begin(makeBeginRequest())).toMatchObject({ is: 'unknown' })
    await Promise.all([seoul.end(), york.end()])
  })

  it('a row that another transaction has locked delays its own run only, and a grant after the wait has its whole ttl', async () => {
    const records = postgresRecords(pool, { table: 'locked' })
    // The record expires only after the pruning pass of its first write, which would delete it.
    const earlier = postgresRecords(pool, { table: 'locked', clock: createLenientClock() })
    await beginOrThrow(earlier, makeBeginRequest({ key: 'a' }))
    await earlier.close()
    await server.sql('update locked set term_us = 0, keep_us = 0')
    const locker = await pool.connect()
    await locker.query('begin')
    await locker.query(`select * from locked where key = 'a' for update`)
    const waiting = records.begin(makeBeginRequest({ key: 'a', ttlMs: 700 }), PATIENT)
    await beginOrThrow(records, makeBeginRequest({ key: 'b' }))
    await realSleep(800)
    const { rows } = await locker.query('select (extract(epoch from clock_timestamp()) * 1000000)::bigint as us')
    await locker.query('commit')
    locker.release()
    expect(await waiting).toMatchObject({ is: 'run' })
    const [record] = await server.sql(`select term_us from locked where key = 'a'`)
    expect(Number(record?.term_us) - Number(rows[0].us)).toBeGreaterThanOrEqual(700_000)
  })

  it('forget what is old while they are used', async () => {
    const records = postgresRecords(pool, { table: 'pruned' })
    for (let i = 0; i < 20; i++) {
      const request = makeBeginRequest({ key: `old-${i}`, ttlMs: 1, retentionMs: 1 })
      await beginOrThrow(records, request)
      await records.finish(request, { is: 'returned', text: '1' }, 1)
    }
    await realSleep(20)
    // A first pass that finds little doubles the interval of 500 calls.
    // A pass samples pages. Concurrent inserts would add so many that it could miss the page with the old records.
    for (let i = 0; i < 500; i++) await records.begin(makeBeginRequest({ key: 'new-0' }))
    const left = async () => (await server.sql(`select 1 from pruned where key like 'old-%'`)).length
    await waitUntil('the pruning', async () => {
      await records.begin(makeBeginRequest({ key: 'new-0' })) // if the first pass was slow, only a later call starts the second
      return (await left()) === 0
    })
  })

  it('refuse calls after close, with the outcome none', async () => {
    const records = postgresRecords(pool, { table: 'closed' })
    await records.close()
    const calls = [
      records.begin(makeBeginRequest()),
      records.finish(makeBeginRequest(), { is: 'returned', text: '1' }, 1),
      records.prune(),
    ]
    const reason = { outcome: 'none', message: expect.stringContaining('these records are closed') }
    expect(await Promise.allSettled(calls)).toMatchObject(calls.map(() => ({ reason })))
  })

  it.each(clientKinds)('work after a failed statement in a read-only session of $name', async ({ name, open }) => {
    const { client, close } = open(`${server.url}?options=-c%20default_transaction_read_only%3Don`, 1)
    const table = `read only ${name}`
    const records = postgresRecords(client, { table, migrate: false })
    await server.sql(postgresRecordsSchema({ table }))
    await server.sql(`alter table "${table}" add check (key <> 'bad')`)
    await expect(records.begin(makeBeginRequest({ key: 'bad' }), PATIENT)).rejects.toThrow('check constraint')
    expect(await records.begin(makeBeginRequest(), PATIENT)).toMatchObject({ is: 'run' })
    await records.close()
    await close()
  })

  it.each([
    ['whose row is gone at each attempt', 'return null', 'kept changing the record'],
    ['whose token would be rounded', 'new.token = 9007199254740993; return new', 'at most 2^53 - 1'],
  ])('fail a claim %s', async (table, body, message) => {
    const records = postgresRecords(pool, { table })
    await records.install()
    await server.sql(`create function "${table}"() returns trigger language plpgsql as 'begin ${body}; end';
      create trigger spoil before insert on "${table}" for each row execute function "${table}"()`)
    await expect(records.begin(makeBeginRequest(), PATIENT)).rejects.toThrow(message)
  })

  it('refuse names and clients that are invalid', () => {
    for (const options of [{ table: '' }, { table: 'x'.repeat(64) }, { schema: 'a\0' }]) {
      expect(() => postgresRecords(pool, options)).toThrow(/must be/)
    }
    expect(() => postgresRecords({} as never)).toThrow(/must be a Pool/)
  })
})
