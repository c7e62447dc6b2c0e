// A change log in two tables of Postgres or MySQL: the inbox and the log. Triggers write records to the inbox. The
// inbox's ids are not in commit order, so a reader that remembered the highest id would skip a transaction that commits
// late. Instead, a reader that has reached the end of the log moves the committed records from the inbox into the log,
// as the next numbered batch. No step holds a lock between statements. A reader that dies between two steps only causes
// duplicates.
import { parseExactly } from './exact-json.js'
import type { ChangeBatch, ChangeDatabase, ChangedRow, ChangeLog, Inspection, RowChange } from './types.js'

const RECORDS_MAX = 500
const BATCH_BYTES = 2 ** 20
/** Batches are kept for an hour. A cache that is further behind is cleared. */
const RETENTION_US = 3_600_000_000
/** A record that names no table. It tells all followers that the inbox has lost records. */
export const LOSS_RECORD = '[""]'

export interface ChangeTables {
  /** Columns: `id`, `at_us`, and `record`, which is JSON: the table's name, followed by its changed rows or by null. */
  readonly inbox: string
  /** Columns: `number`, `at_us`, and `records`. Batch 0 is never deleted, and its time identifies the log. */
  readonly log: string
  /** SQL for the time in microseconds. */
  readonly nowUs: string
  /**
   * Compares the tables and triggers with those that are wanted, and corrects them. A failure for one table does
   * not keep the others from being repaired.
   */
  repair(when: 'start' | 'later'): Promise<void>
  /** The name that a followed table has in the records, as of the last repair. */
  recordedName(table: string): string | undefined
  inspect(): Promise<Inspection>
  query(sql: string): Promise<string[][]>
  /**
   * Whether this batch is the last one and the inbox is empty. It makes idle polls cheaper with a driver that needs two
   * statements to get rows.
   */
  isIdleAt?(number: number, atUs: number): Promise<boolean>
  /** Returns false if the log has this number already. */
  append(number: number, atUs: string, records: string): Promise<boolean>
  deleteFromInbox(ids: readonly string[]): Promise<unknown>
  readonly feed?: Feed | undefined
}

/** Fills the inbox in place of triggers. */
export interface Feed {
  /** An SQL expression that each poll evaluates for `observe` and `refill`. */
  readonly stateSql: string
  /** Returns how far the feed is behind, in ms. All older changes were in the inbox before this poll began. */
  observe(state: string): number
  /** Returns whether it has added records. */
  refill(state: string): Promise<boolean>
  release(): Promise<void>
}

export function sqlChanges(databaseFor: (tables: readonly string[]) => ChangeTables): ChangeDatabase {
  return {
    kind: 'change-source',
    async open(tables) {
      const database = databaseFor(tables)
      await database.repair('start')
      const [first] = await database.query(`select at_us from ${database.log} where number = 0`)
      return new SqlLog(database, String(first), tables)
    },
  }
}

/**
 * A position is the number and the time of a batch. The time is needed because a number can be used again after the
 * database is restored from a backup.
 */
function partsOf(position: string): [number: number, atUs: number] {
  const [, number = 0, atUs = 0] = /^(\d+)@(\d+)$/.exec(position) ?? []
  return [Number(number), Number(atUs)]
}

class SqlLog implements ChangeLog {
  readonly id: string
  readonly #database: ChangeTables
  readonly #tables: readonly string[]

  constructor(database: ChangeTables, id: string, tables: readonly string[]) {
    this.id = id
    this.#database = database
    this.#tables = tables
  }

  async end(): Promise<string> {
    const { log, query } = this.#database
    const readLast = async () => (await query(`select number, at_us from ${log} order by number desc limit 1`))[0]
    // The log is empty only if something has emptied it. The repair restores batch 0.
    const last = (await readLast()) ?? (await this.#database.repair('later').then(readLast)) ?? []
    // Creating a trigger leaves a record in the inbox that clears the cache. The caller clears the cache anyway, so the
    // returned position is after that record.
    return (await this.#collect(Number(last[0]) + 1))?.position ?? last.join('@')
  }

  /** An idle poll is one statement. */
  async read(position: string): Promise<ChangeBatch | undefined> {
    const { inbox, log, nowUs, query, feed } = this.#database
    const [number, atUs] = partsOf(position)
    if (await this.#database.isIdleAt?.(number, atUs)) return { changes: [], position, ageMs: 0 }
    for (;;) {
      const [current, next] = await query(
        `select number, at_us, ${nowUs} - at_us as age_us, case when number > ${number} then records end as records,
          coalesce((select min(id) from ${inbox}), 0) as waiting, ${feed?.stateSql ?? "''"} as feed
        from ${log} where number >= ${number} order by number limit 2`,
      )
      if (current?.slice(0, 2).join('@') !== position) return undefined
      if (next !== undefined && Number(next[0]) !== number + 1) return undefined
      const [waiting, state = ''] = current.slice(4)
      const behindMs = feed?.observe(state) ?? 0
      const isIdle = next === undefined && waiting === '0' && !(await feed?.refill(state))
      if (isIdle) return { changes: [], position, ageMs: behindMs }
      const batch = next === undefined ? await this.#collect(number + 1) : this.#batch(next)
      if (batch !== undefined) return { ...batch, ageMs: Math.max(batch.ageMs, behindMs) }
    }
  }

  async rewind(position: string, byMs: number): Promise<string> {
    const { log, query } = this.#database
    const [number, atUs] = partsOf(position)
    const earlier = `from ${log} where number > 0 and number < ${number}`
    const [found] = await query(
      `select number, at_us from ${log} where number = coalesce(
        (select max(number) ${earlier} and at_us < ${atUs - 1_000 * byMs}), (select min(number) ${earlier}))`,
    )
    return found?.join('@') ?? position
  }

  async maintain(): Promise<void> {
    await this.#database.repair('later').finally(() => this.#prune())
  }

  inspect(): Promise<Inspection> {
    return this.#database.inspect()
  }

  async release(): Promise<void> {
    await this.#database.feed?.release()
  }

  async #prune(): Promise<void> {
    const { log, nowUs, query } = this.#database
    // Of the batches that are older than `RETENTION_US`, the newest stays. A reader that is up to date may have it as
    // its position.
    const [recent] = await query(
      `select coalesce(
        (select number from ${log} where number > 0 and at_us > ${nowUs} - ${RETENTION_US} order by number limit 1) - 1,
        (select max(number) from ${log}))`,
    )
    await query(`delete from ${log} where number > 0 and number < ${Number(recent)}`)
  }

  /** Returns undefined if the inbox is empty, or if another reader has already appended a batch with this number. */
  async #collect(number: number): Promise<ChangeBatch | undefined> {
    const { inbox, log, nowUs, query, append, deleteFromInbox } = this.#database
    const rows = await query(
      `select id, at_us, ${nowUs} - at_us as age_us, record from (
        select oldest.*, sum(octet_length(record)) over (order by id) - octet_length(record) as bytes_before
        from (select id, at_us, record from ${inbox} order by id limit ${RECORDS_MAX}) oldest
      ) sized where bytes_before < ${BATCH_BYTES} order by id`,
    )
    const [atUs, ageUs = ''] = [rows.at(-1)?.[1], rows[0]?.[2]]
    const records = `[${rows.map((row) => row[3]).join()}]`
    if (atUs === undefined || !(await append(number, atUs, records))) return undefined
    // If this reader has stalled, it may have reused the number of a pruned batch. The other readers are past that
    // number and would never see the batch, so the records must stay in the inbox.
    const [latest] = await query(`select max(number) from ${log}`)
    if (Number(latest) !== number) return undefined
    await deleteFromInbox(rows.map(([id = '']) => id))
    return this.#batch([String(number), atUs, ageUs, records])
  }

  #batch([number, atUs, ageUs, records = '']: readonly string[]): ChangeBatch {
    const ageMs = Math.max(0, Number(ageUs) / 1_000)
    return { changes: this.#changesIn(records), position: `${number}@${atUs}`, ageMs }
  }

  #changesIn(records: string): RowChange[] {
    const names = this.#tables.map((table) => this.#database.recordedName(table))
    const lost = (reason: string): RowChange[] =>
      this.#tables.map((table) => ({ table, row: null, lost: new Error(reason) }))
    try {
      const parsed = parseExactly(records) as [string, ...(ChangedRow | null)[]][]
      if (parsed.some(([name]) => name === '')) return lost(`${this.#database.inbox} was truncated or upgraded`)
      return parsed.flatMap(([name, ...rows]) =>
        this.#tables.flatMap((table, i) => (names[i] === name ? rows.map((row) => ({ table, row })) : [])),
      )
    } catch {
      // The parser's message would quote the application's data.
      return lost('a record of the change log is not JSON, as after a column has changed its type')
    }
  }
}
