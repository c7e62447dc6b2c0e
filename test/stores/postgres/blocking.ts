// Open transactions that block other statements until a test ends them.
import type pg from 'pg'
import { onTestFinished } from 'vitest'
import { waitUntil } from '../../servers/waiting.js'
import type { PostgresFixture } from './harness.js'

/** Opens a transaction, which is rolled back after the test, and runs `sql` in it. */
export async function beginTransaction(
  bench: PostgresFixture,
  sql?: string,
  values: readonly unknown[] = [],
): Promise<pg.PoolClient> {
  const tx = await bench.createPool({ max: 1 }).connect()
  onTestFinished(() => tx.release(true))
  await tx.query('begin')
  if (sql !== undefined) await tx.query(sql, [...values])
  return tx
}

/** Resolves with the awaited locks once `count` statements wait. Rejects if `call` settles without having waited. */
export async function waitUntilBlocked(bench: PostgresFixture, call: Promise<unknown>, count = 1): Promise<string[]> {
  let outcome: PromiseSettledResult<unknown> | undefined
  void Promise.allSettled([call]).then(([settled]) => (outcome = settled))
  return waitUntil('a wait for a lock', async () => {
    if (outcome !== undefined) throw new Error('the call did not wait for a lock', { cause: outcome })
    const rows = await bench.server.sql('select locktype, mode from pg_locks where not granted order by 1, 2')
    return rows.length < count ? undefined : rows.map(({ locktype, mode }) => `${locktype} ${mode}`)
  })
}

/** Commits `tx` once `call` waits for a lock, and returns the result of `call`. */
export async function commitOnceBlocked<T>(bench: PostgresFixture, tx: pg.PoolClient, call: Promise<T>): Promise<T> {
  await waitUntilBlocked(bench, call)
  await tx.query('commit')
  return call
}
