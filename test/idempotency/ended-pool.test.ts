// The application ends its pool while a run is in progress. Retries of the record would keep the process alive.
import { createPool } from 'mysql2/promise'
import pg from 'pg'
import postgresJs from 'postgres'
import { expect, it, vi } from 'vitest'
import { once } from '../../src/idempotency/index.js'
import { memoryRecords } from '../../src/stores/memory/index.js'
import { mysqlRecords } from '../../src/stores/mysql/index.js'
import { postgresRecords } from '../../src/stores/postgres/index.js'

/** The pool is ended before it has connected. */
async function ended<Pool extends { end(): Promise<void> }>(pool: Pool): Promise<Pool> {
  await pool.end()
  return pool
}

it.each(
  Object.entries({
    pg: async () => postgresRecords(await ended(new pg.Pool())),
    'postgres.js': async () => postgresRecords(await ended(postgresJs())),
    mysql2: async () => mysqlRecords(await ended(createPool({}))),
  }),
)('once tries only once to record a result in an ended pool of %s', async (_, open) => {
  const finish = vi.fn((await open()).finish)
  const paying = once({ ...memoryRecords(), finish }, { key: 'k', fingerprint: 'f', ttlMs: 1_000 }, () => 'paid')
  await expect(paying).rejects.toMatchObject({ code: 'NOT_RECORDED' })
  expect(finish).toHaveBeenCalledTimes(1)
})
