// Options with which an application can change how its client returns rows: the store has to work with all of them.
import type pg from 'pg'
import postgres from 'postgres'
import { beforeAll, describe, expect, it } from 'vitest'
import { fingerprintOf, once, onceInTransaction } from '../../../../src/idempotency/index.js'
import {
  type PostgresClient,
  type PostgresTransaction,
  postgresFence,
  postgresRecords,
  postgresStore,
} from '../../../../src/stores/postgres/index.js'
import { acquireOrThrow, HOUR_MS, makeAcquireRequest, makeGrant, PostgresFixture } from '../harness.js'

const bench = PostgresFixture.forSuite()

interface Opened {
  readonly client: PostgresClient
  transaction(work: (tx: PostgresTransaction) => Promise<unknown>): Promise<unknown>
}

function withPg(options: pg.PoolConfig): Opened {
  const pool = bench.createPool(options)
  return {
    client: pool,
    async transaction(work) {
      const tx = await pool.connect()
      try {
        await tx.query('begin')
        await work(tx)
        await tx.query('commit')
      } finally {
        tx.release(true)
      }
    },
  }
}

function withPostgresJs(options: postgres.Options<Record<string, postgres.PostgresType>>): Opened {
  const sql = postgres(bench.server.url, { onnotice: () => {}, ...options })
  bench.closeAfterSuite({ close: () => sql.end({ timeout: 1 }) })
  return { client: sql, transaction: (work) => sql.begin((tx) => work(tx)) }
}

const asText = { getTypeParser: () => (text: unknown) => text } as never
const upper = (name: string) => name.toUpperCase()
const nullless = (value: unknown) => (value === null ? undefined : value)
const bool = { to: 16, from: [16], serialize: String, parse: String }

const clients: Record<string, () => Opened> = {
  'pg, types: all as text': () => withPg({ types: asText }),
  'pg, binary': () => withPg({ binary: true } as object),
  'pg, search_path without public': () => withPg({ options: '-c search_path=pg_catalog' }),
  'pg, standard_conforming_strings off': () => withPg({ options: '-c standard_conforming_strings=off' }),
  'postgres.js, transform: camel': () => withPostgresJs({ transform: postgres.camel }),
  'postgres.js, transform: pascal': () => withPostgresJs({ transform: postgres.pascal }),
  'postgres.js, transform: kebab': () => withPostgresJs({ transform: postgres.kebab }),
  'postgres.js, transform: functions': () =>
    withPostgresJs({ transform: { column: { from: upper }, value: { from: nullless }, undefined: null } }),
  'postgres.js, types: booleans as text': () => withPostgresJs({ types: { bool } }),
  'postgres.js, prepare: false': () => withPostgresJs({ prepare: false, fetch_types: false }),
}

beforeAll(async () => {
  await postgresFence().install(bench.createPool())
})

describe.each(Object.entries(clients))('%s', (name, open) => {
  it('leases work', async () => {
    const store = bench.createStore({}, open().client)
    const token = await acquireOrThrow(store, name, 'a')
    expect(await store.acquire(makeAcquireRequest(name, 'b', { queue: { pollMs: HOUR_MS } }))).toMatchObject({
      is: 'held',
      token,
    })
    expect(await store.renew([{ key: name, claim: 'a', ttlMs: HOUR_MS }])).toEqual([{ is: 'renewed', ttlMs: HOUR_MS }])
    expect(await store.inspect(name)).toMatchObject({ state: 'held', token, revoked: false, waiters: [{}] })
    const keys = []
    for await (const { key } of store.list({ prefix: name })) keys.push(key)
    expect(keys).toEqual([name])
    expect(await store.serverId()).toBe(await bench.createStore().serverId())
    await store.withdraw(name, 'b')
    expect(await store.revoke(name)).toMatchObject({ claim: 'a' })
    expect(await store.release(makeGrant(name, 'a'))).toEqual({ is: 'released' })
    expect(await store.prune({ olderThanMs: HOUR_MS })).toBe(0)
  })

  it('idempotency records and fences work', async () => {
    const { client, transaction } = open()
    const records = postgresRecords(client)
    const options = { key: name, fingerprint: fingerprintOf(name) }
    for (const said of ['paid', 'paid twice']) expect(await once(records, options, async () => said)).toBe('paid')
    expect(await records.inspect(name)).toMatchObject({ state: 'done', end: { text: expect.stringContaining('paid') } })
    expect(await records.prune()).toBe(0)

    const key = `${name} inside`
    const grant = makeGrant(key, 'a', await acquireOrThrow(postgresStore(client, { listen: false }), key, 'a'))
    await transaction(async (tx) => {
      await postgresFence().admit(tx, grant)
      await postgresFence().whileHeld(tx, grant)
      const run = async () => 'paid inside'
      expect(await onceInTransaction(tx, records, { ...options, key }, run)).toBe('paid inside')
    })
    expect(await records.inspect(key)).toMatchObject({ state: 'done', attempt: 1 })
  })
})
