// Concurrent claims and results share statements, and one key never holds up or fails the others.
import type pg from 'pg'
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest'
import type { BeginRequest, Records } from '../../../../src/idempotency/contract.js'
import { once } from '../../../../src/idempotency/index.js'
import { postgresRecords } from '../../../../src/stores/postgres/index.js'
import { expectSameAsProtocol } from '../../../idempotency/histories.js'
import { makeBeginRequest } from '../../../idempotency/record-cases.js'
import { PostgresServer } from '../../../servers/postgres.js'
import { createPgPool, getClientKind } from '../clients.js'

const HOUR_MS = 3_600_000

let server: PostgresServer
let pool: pg.Pool

beforeAll(async () => {
  server = await PostgresServer.start()
  pool = createPgPool(server.url, { max: 10 })
})
afterAll(async () => {
  await pool?.end()
  await server?.stop()
})

async function installed(table: string) {
  const records = postgresRecords(pool, { table })
  await records.install()
  return records
}

const requestsFor = (length: number, name = 'key') =>
  Array.from({ length }, (_, i) => makeBeginRequest({ key: `${name} ${i}`, ttlMs: HOUR_MS, retentionMs: HOUR_MS }))
const finish = (records: Records, request: BeginRequest, text = request.key) =>
  records.finish(request, { is: 'returned', text }, HOUR_MS)
const kindsOf = async (answers: Promise<{ is: string }>[]) => (await Promise.all(answers)).map(({ is }) => is)

/** Runs `use` while a transaction is open, and rolls that transaction back. */
async function inOpenTransaction<T>(use: (tx: pg.PoolClient) => Promise<T>): Promise<T> {
  const tx = await pool.connect()
  try {
    await tx.query('begin')
    return await use(tx)
  } finally {
    await tx.query('rollback')
    tx.release()
  }
}

describe('batches of Postgres records', () => {
  it.each(['pg', 'postgres.js'] as const)(
    '50 claims, and their 50 results, share two commits with %s',
    async (kind) => {
      const connected = getClientKind(kind).open(server.url)
      const records = postgresRecords(connected.client, { table: kind })
      await records.install()
      const commits = async () => (await server.sql(`select distinct xmin::text from "${kind}"`)).length
      const requests = requestsFor(50, `"it's" \\ {é,😀}`)
      expect(await kindsOf(requests.map((one) => records.begin(one)))).toEqual(requests.map(() => 'run'))
      expect(await commits()).toBe(2)
      expect(await Promise.all(requests.map((one) => finish(records, one)))).toEqual(requests.map(() => 'recorded'))
      expect(await commits()).toBe(2)
      const repeats = await Promise.all(requests.map((one) => records.begin({ ...one, claim: 'repeat' })))
      expect(repeats).toMatchObject(requests.map(({ key }) => ({ is: 'done', end: { is: 'returned', text: key } })))
      await records.close()
      await connected.close()
    },
  )

  it('batched claims and results match the protocol on random histories', async () => {
    const records = await installed('histories')
    const passes = async (keys: readonly string[], ms: number) => {
      const age = 'update histories set term_us = term_us - $2, keep_us = keep_us - $2 where key = any($1)'
      await pool.query(age, [keys, ms * 1_000])
    }
    // The first of two concurrent operations is sent alone, and the second in a batch.
    const other = makeBeginRequest({ key: 'other' })
    const second = async <T>(first: Promise<unknown>, answer: Promise<T>) => (await Promise.all([first, answer]))[1]
    const batched: Records = {
      ...records,
      begin: (request) => second(records.begin(other), records.begin(request)),
      finish: (...values) => second(finish(records, other), records.finish(...values)),
    }
    await expectSameAsProtocol(batched, passes, 30)
  })

  it('a key that an open transaction has claimed holds up no other claim of its batch', async () => {
    const records = await installed('claimed')
    const requests = requestsFor(20)
    const { blocked } = await inOpenTransaction(async (tx) => {
      await records.inTransaction.begin(tx, makeBeginRequest({ key: 'key 7' }))
      const answers = requests.map((one) => records.begin(one, { timeoutMs: HOUR_MS }))
      const blocked = answers.splice(7, 1)
      expect(await kindsOf(answers)).toEqual(answers.map(() => 'run'))
      return { blocked }
    })
    expect(await kindsOf(blocked)).toEqual(['run'])
  })

  it('a locked row holds up no other result of its batch', async () => {
    const records = await installed('locked')
    const requests = requestsFor(20)
    await Promise.all(requests.map((one) => records.begin(one)))
    const { blocked } = await inOpenTransaction(async (tx) => {
      await tx.query(`select from locked where key = 'key 7' for update`)
      const answers = requests.map((one) => finish(records, one))
      const blocked = answers.splice(7, 1)
      expect(await Promise.all(answers)).toEqual(answers.map(() => 'recorded'))
      return { blocked }
    })
    expect(await Promise.all(blocked)).toEqual(['recorded'])
  })

  it('a result that the server refuses fails no other result of its batch', async () => {
    const records = await installed('refused')
    const requests = requestsFor(20)
    await Promise.all(requests.map((one) => records.begin(one)))
    const answers = await Promise.allSettled(requests.map((one, i) => finish(records, one, i === 7 ? '\0' : 'text')))
    expect(answers.splice(7, 1)).toMatchObject([{ reason: { outcome: 'none' } }])
    expect(answers).toEqual(answers.map(() => ({ status: 'fulfilled', value: 'recorded' })))
  })

  it('processes that run the same keys in opposite orders run each key once', async () => {
    const keys = requestsFor(60).map(({ key }) => key)
    const processes = [await installed('orders'), await installed('orders')]
    const work = vi.fn(({ key }: { key: string }) => key)
    const orders = [keys, [...keys].reverse()]
    const runAll = (records: Records, i: number) =>
      Promise.all((orders[i] ?? []).map((key) => once(records, { key, fingerprint: 'f', waitMs: HOUR_MS }, work)))
    expect(await Promise.all(processes.map(runAll))).toEqual(orders)
    expect(work).toHaveBeenCalledTimes(keys.length)
  })

  it("a batch leaves the lock_timeout of the application's connection as it was", async () => {
    const single = createPgPool(server.url, { max: 1, options: '-c lock_timeout=7s' })
    const records = postgresRecords(single, { table: 'settings' })
    await Promise.all(requestsFor(5).map((one) => records.begin(one)))
    expect((await single.query('show lock_timeout')).rows).toEqual([{ lock_timeout: '7s' }])
    await records.close()
    await single.end()
  })
})
