// Proxies that answer in place of the primary: one that caches answers, as Cloudflare Hyperdrive does, and Pgpool-II,
// which sends SELECTs to a replica.
import pg from 'pg'
import postgres from 'postgres'
import { describe, expect, it } from 'vitest'
import { once } from '../../../../src/idempotency/index.js'
import {
  type PostgresClient,
  type PostgresTransaction,
  postgresFence,
  postgresRecords,
  postgresStore,
} from '../../../../src/stores/postgres/index.js'
import { PgpoolII, PostgresServer } from '../../../servers/postgres.js'
import { createPgPool } from '../clients.js'
import { acquireOrThrow, HOUR_MS, makeAcquireRequest, makeGrant, PostgresFixture } from '../harness.js'

const bench = PostgresFixture.forSuite()

/** Statements as they were sent, each with its values. */
type Sent = { text: string; values: readonly unknown[] }[]

interface Client {
  readonly client: PostgresClient
  transaction(work: (tx: PostgresTransaction) => Promise<unknown>): Promise<unknown>
}

function pgClient(sent: Sent): Client {
  class Recording extends pg.Client {
    override query(...args: never[]): never {
      const [query, values] = args as unknown as [string | { text: string; values?: unknown[] }, unknown[]?]
      if (typeof query === 'string') sent.push({ text: query, values: Array.isArray(values) ? values : [] })
      else sent.push({ text: query.text, values: query.values ?? [] })
      return (super.query as (...args: never[]) => never)(...args)
    }
  }
  const pool = bench.createPool({ Client: Recording as never })
  return {
    client: pool,
    async transaction(work) {
      const tx = await pool.connect()
      await tx.query('begin')
      await work(tx).finally(() => tx.query('rollback'))
      tx.release()
    },
  }
}

function postgresJsClient(sent: Sent): Client {
  const debug = (_: number, text: string, values: unknown[]) => sent.push({ text, values })
  const sql = postgres(bench.server.url, { debug, onnotice: () => {} })
  bench.closeAfterSuite({ close: () => sql.end() })
  return { client: sql, transaction: (work) => sql.begin((tx) => work(tx)) }
}

/**
 * What reads or changes anything: not what opens and ends transactions, makes tables, or locks one; nor postgres.js's
 * own look at the types.
 */
const asks = ({ text }: Sent[number]) =>
  !/^(begin|commit|rollback|do|create|lock|listen) ?|pg_catalog.pg_type/i.test(text)

const twice = async (ask: () => Promise<unknown>) => {
  await ask()
  await ask()
}

describe.each([
  ['pg', pgClient],
  ['postgres.js', postgresJsClient],
])('%s', (name, open) => {
  it('a repeated operation never sends the same statement with the same parameters', async () => {
    const sent: Sent = []
    const { client, transaction } = open(sent)
    const store = bench.createStore({ table: name }, client)
    const records = postgresRecords(client, { table: `records of ${name}` })
    const fence = postgresFence({ leases: { table: name } })
    await fence.install(bench.createPool())

    const token = await acquireOrThrow(store, 'held', 'a')
    const grant = makeGrant('held', 'a', token)
    await twice(() => acquireOrThrow(store, 'held', 'a'))
    await twice(() => store.acquire(makeAcquireRequest('held', 'b')))
    await twice(() => store.renew([{ key: 'held', claim: 'a', ttlMs: HOUR_MS }]))
    await twice(() => store.inspect('held'))
    await twice(() => store.list()[Symbol.asyncIterator]().next())
    await twice(() => store.serverId())
    await twice(() => transaction((tx) => fence.admit(tx, grant)))
    await twice(() => transaction((tx) => fence.whileHeld(tx, grant)))
    await twice(() => store.revoke('held'))
    await twice(() => store.release(grant))
    await twice(() => store.withdraw('held', 'a'))
    await twice(() => store.prune())

    const run = { key: 'payment', claim: 'a' }
    const begun = { ...run, fingerprint: '100', holder: 'a', ttlMs: HOUR_MS, retentionMs: HOUR_MS, takeOver: false }
    const end = { is: 'returned', text: '"paid"' } as const
    await twice(() => records.begin(begun))
    await twice(() => records.extend(run, HOUR_MS, HOUR_MS))
    await twice(() => records.inspect('payment'))
    await twice(() => records.finish(run, { is: 'forgotten' }, HOUR_MS))
    await twice(() => records.finish(run, end, HOUR_MS))
    await twice(() => records.withdraw(run))
    await twice(() => records.prune())
    await twice(() =>
      transaction(async (tx) => {
        await records.inTransaction.begin(tx, { ...begun, key: 'inside' })
        await records.inTransaction.finish(tx, { key: 'inside', claim: 'a' }, end, HOUR_MS)
      }),
    )

    const asked = sent.filter(asks).map((one) => JSON.stringify(one))
    expect(asked.length).toBeGreaterThan(40)
    expect(asked.filter((one, place) => asked.indexOf(one) !== place)).toEqual([])
  })
})

describe('behind Pgpool-II with a cache and a standby for SELECTs', () => {
  it('tables are created, and leases and idempotency records are read from the primary', async () => {
    const primary = await PostgresServer.start()
    const standby = await PostgresServer.start({ standbyOf: { primary, name: 'other' } })
    await standby.sql('select pg_wal_replay_pause()') // the standby stays behind from here on
    const pgpool = await PgpoolII.start(primary, standby)
    const pool = createPgPool(pgpool.url, { max: 2 })
    try {
      const store = postgresStore(pool, { listen: false })
      const token = await acquireOrThrow(store, 'held', 'a')
      expect(await store.inspect('held')).toMatchObject({ state: 'held', token })
      expect(await store.renew([{ key: 'held', claim: 'a', ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
      expect(await store.release(makeGrant('held', 'a', token))).toEqual({ is: 'released' })
      expect(await store.inspect('held')).toMatchObject({ state: 'free' })

      const records = postgresRecords(pool)
      expect(await once(records, { key: 'payment', fingerprint: '100' }, async () => 'paid')).toBe('paid')
      expect(await once(records, { key: 'payment', fingerprint: '100' }, async () => 'paid twice')).toBe('paid')
      expect(await records.inspect('payment')).toMatchObject({ state: 'done' })
    } finally {
      await pool.end()
      await pgpool.stop()
      await standby.stop()
      await primary.stop()
    }
  })
})
