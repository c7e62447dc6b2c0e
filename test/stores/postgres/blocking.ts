// Helpers that force the order of a race: an open transaction blocks other statements until the test ends it.
import type pg from 'pg'
import { onTestFinished } from 'vitest'
import { waitUntil } from '../../servers/waiting.js'
import type { PostgresFixture } from './harness.js'

/** Opens a transaction, which is rolled back after the test, and runs `sql` in it. */
export async function beginTransaction(
  fixture: PostgresFixture,
  sql?: string,
  values: readonly unknown[] = [],
): Promise<pg.PoolClient> {
  const tx = await fixture.createPool({ max: 1 }).connect()
  onTestFinished(() => tx.release(true))
  await tx.query('begin')
  if (sql !== undefined) await tx.query(sql, [...values])
  return tx
}

/**
 * Resolves once `count` statements are waiting for a lock, with the type and mode of each requested lock. Rejects if
 * `call` settles without having waited.
 */
export async function waitUntilBlocked(fixture: PostgresFixture, call: Promise<unknown>, count = 1): Promise<string[]> {
  let outcome: PromiseSettledResult<unknown> | undefined
  void Promise.allSettled([call]).then(([settled]) => (outcome = settled))

  return waitUntil('a wait for a lock', async () => {
    if (outcome !== undefined) throw new Error('the call did not wait for a lock', { cause: outcome })
    const rows = await fixture.server.sql('select locktype, mode from pg_locks where not granted order by 1, 2')
    return rows.length < count ? undefined : rows.map(({ locktype, mode }) => `${locktype} ${mode}`)
  })
}

/** Commits `tx` once `call` waits for a lock, and returns the result of `call`. */
export async function commitOnceBlocked<T>(fixture: PostgresFixture, tx: pg.PoolClient, call: Promise<T>): Promise<T> {
  await waitUntilBlocked(fixture, call)
  await tx.query('commit')
  return call
}
