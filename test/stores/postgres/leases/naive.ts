// Typical hand-written Postgres locks, with their typical flaws, for negative controls.
import type pg from 'pg'

/** A row with an expiry. Its flaws: the name has a fixed length, and a holder is identified by name, not by claim. */
export class NaiveRowLock {
  readonly #pool: pg.Pool

  constructor(pool: pg.Pool) {
    this.#pool = pool
  }

  static async install(pool: pg.Pool): Promise<void> {
    await pool.query('create table naive_lock (name char(64) primary key, holder text, until_at timestamptz)')
  }

  /** Returns whether the lock was granted. Another holder with the same name is granted it too. */
  async acquire(name: string, holder: string, ttlMs: number): Promise<boolean> {
    const { rowCount } = await this.#pool.query(
      `insert into naive_lock as l values ($1, $2, now() + $3 * interval '1 ms') on conflict (name) do update
       set holder = excluded.holder, until_at = excluded.until_at where l.until_at <= now() or l.holder = excluded.holder`,
      [name, holder, ttlMs],
    )
    return rowCount === 1
  }

  async release(name: string, holder: string): Promise<boolean> {
    const { rowCount } = await this.#pool.query('delete from naive_lock where name = $1 and holder = $2', [
      name,
      holder,
    ])
    return rowCount === 1
  }
}

/**
 * Advisory locks through a pool. Their flaws: the lock belongs to whichever session the pool picks, and the name is
 * reduced to a 32-bit hash.
 */
export class NaiveSessionLock {
  readonly #pool: pg.Pool

  constructor(pool: pg.Pool) {
    this.#pool = pool
  }

  /** Returns whether the lock was granted. With `withinMs`, waits that long, but does not cancel its statement. */
  async acquire(name: string, withinMs?: number): Promise<boolean> {
    if (withinMs === undefined) {
      const { rows } = await this.#pool.query('select pg_try_advisory_lock(hashtext($1)) as ok', [name])
      return rows[0].ok
    }

    const timeout = new Promise<false>((resolve) => setTimeout(resolve, withinMs, false))
    return Promise.race([timeout, this.#pool.query('select pg_advisory_lock(hashtext($1))', [name]).then(() => true)])
  }

  async release(name: string): Promise<boolean> {
    const { rows } = await this.#pool.query('select pg_advisory_unlock(hashtext($1)) as ok', [name])
    return rows[0].ok
  }
}
