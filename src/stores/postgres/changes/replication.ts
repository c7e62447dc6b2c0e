// Copies changes from a logical replication slot into the change log's inbox, through the ordinary pool. A slot has
// one reader and cannot go back. The log serves any number of caches, including one that was restored from a backup.
import { InvalidArgumentError, StoreError } from '../../../core/errors.js'
import type { Executor } from '../../shared/sql/driver.js'
import { executorOf } from '../driver/application.js'
import { type CacheTables, linesOf, textRows } from '../driver/cache-tables.js'
import { literal } from '../driver/names.js'
import { PgOutput } from './pgoutput.js'
import { type FollowedTable, recordGap } from './sql.js'

/** The server stops decoding at the first commit after this many messages. */
const MESSAGES_MAX = 50_000
const FETCH_MAX = 500
const VISIBILITY_POLLS_MAX = 100

export class Replication {
  readonly #own: CacheTables
  /** SQL for the name of the slot. All databases of a server share these names. */
  readonly #slot: string

  constructor(own: CacheTables) {
    this.#own = own
    this.#slot = `(select '${own.globalName}_' || oid from pg_database where datname = current_database())::name`
  }

  async check(tables: readonly FollowedTable[]): Promise<void> {
    const [[level, mayReplicate] = []] = await this.#own.catalog(
      `select current_setting('wal_level'), (rolsuper or rolreplication
        or coalesce(pg_has_role(to_regrole('rds_replication')::oid, 'member'), false))::text as allowed
      from pg_roles where rolname = current_user`,
    )
    const refusal = (reason: string) => new InvalidArgumentError('from', 'replication', `${reason}; or use 'triggers'`)
    if (level !== 'logical')
      throw refusal(`needs wal_level = logical, and the server has ${level}: change and restart it`)
    if (mayReplicate !== 'true') throw refusal('needs a role with the attribute REPLICATION: add it with alter role')
    // A partition that is added later would not log its old rows.
    const partitioned = tables.find(({ isPartitioned }) => isPartitioned)
    if (partitioned) throw refusal(`cannot follow the partitioned table ${partitioned.quoted}: name its partitions`)
    // With `replica identity full`, Postgres refuses updates of a table whose publications leave out a column.
    const [incomplete] = await this.#own.catalog(
      `select name from unnest(${linesOf('$1')}) name
      where exists (select from pg_attribute where attrelid = name::regclass and attgenerated = 'v')
        or exists (select from pg_publication_rel r where prrelid = name::regclass and to_json(r)->>'prattrs' <> '')`,
      tables.map(({ quoted }) => quoted).join('\n'),
    )
    if (incomplete) throw refusal(`needs ${incomplete} to have no virtual column and no publication with a column list`)
  }

  /** By default Postgres logs only the primary key of an old row, and a handler may need any column. */
  publishSql(table: FollowedTable): string {
    const publication = this.#own.globalName
    const oid = `${literal(table.quoted)}::regclass`
    return `if not exists (select from pg_publication where pubname = '${publication}') then
  create publication ${publication};
  -- A slot cannot decode changes from before its publication.
  perform pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name = ${this.#slot};
end if;
-- Postgres 18 refuses updates unless generated columns are published too.
if (select to_json(p)->>'pubgencols' from pg_publication p where pubname = '${publication}') = 'n' then
  alter publication ${publication} set (publish_generated_columns = stored);
end if;
if (select relreplident from pg_class where oid = ${oid}) <> 'f' then
  alter table ${table.quoted} replica identity full;
end if;
if not exists (select from pg_publication_rel join pg_publication p on p.oid = prpubid
  where pubname = '${publication}' and prrelid = ${oid}) then
  alter publication ${publication} add table only ${table.quoted};
  ${recordGap(this.#own, table)}
end if;`
  }

  /** Also replaces a slot that was lost in a failover or to `max_slot_wal_keep_size`. The followers then clear. */
  async createSlot(): Promise<void> {
    const slot = `from pg_replication_slots where slot_name = ${this.#slot}`
    // A slot whose log the server has deleted has no restart_lsn.
    const usable = `select 1 ${slot} and restart_lsn is not null and confirmed_flush_lsn is not null`
    if ((await this.#own.catalog(usable)).length > 0) return
    await this.#own.runLocked(
      'slot',
      `if exists (${usable}) then return; end if;
perform pg_drop_replication_slot(slot_name) ${slot};
perform pg_create_logical_replication_slot(${this.#slot}, 'pgoutput');
insert into ${this.#own.name()} (record) select json_build_array(schemaname || '.' || tablename, null)
  from pg_publication_tables where pubname = '${this.#own.globalName}';`,
    )
  }

  /** The slot moves after the copy has been committed, so a crash between the two only causes duplicates. */
  async copyToInbox(): Promise<boolean> {
    const [[endLsn = '', isAtEnd] = []] = await this.#own.catalog(
      `select lsn::text, exists (select from pg_replication_slots
        where slot_name = ${this.#slot} and confirmed_flush_lsn >= lsn)::text as at_end
      from pg_current_wal_flush_lsn() lsn`,
    )
    if (isAtEnd === 'true') return false
    const copied = await this.#own.driver.transaction((tx) => this.#copy(executorOf(tx), endLsn))
    if (copied === undefined) return false
    await this.#own.runLocked(
      'slot',
      `perform pg_replication_slot_advance(slot_name, ${literal(copied.lsn)}) from pg_replication_slots
      where slot_name = ${this.#slot} and confirmed_flush_lsn < ${literal(copied.lsn)};`,
    )
    return copied.messages > 0
  }

  /** Returns undefined if another process is using the slot. The cursor keeps a large transaction on the server. */
  async #copy(tx: Executor, endLsn: string): Promise<{ lsn: string; messages: number } | undefined> {
    const own = this.#own
    if ((await textRows(tx, `select 1 where pg_try_advisory_xact_lock(${own.lockKey('slot')})`)).length === 0) return
    await textRows(
      tx,
      `declare changes no scroll cursor for select lsn::text, xid::text, encode(data, 'hex')
      from pg_logical_slot_peek_binary_changes(${this.#slot}, ${literal(endLsn)}, ${MESSAGES_MAX},
        'proto_version', '1', 'publication_names', '${own.globalName}')`,
    )
    const output = new PgOutput()
    for (let messages = 0, lastLsn = ''; ; ) {
      const rows = await textRows(tx, `fetch ${FETCH_MAX} from changes`)
      if (rows.length === 0) return { lsn: messages < MESSAGES_MAX ? endLsn : lastLsn, messages }
      messages += rows.length
      lastLsn = rows.at(-1)?.[0] as string
      await untilVisible(tx, new Set(rows.map(([, xid = '']) => xid)))
      const records = rows.flatMap(([, , hex = '']) => output.recordsOf(hex)).join('\n')
      await textRows(
        tx,
        `insert into ${own.name()} (at_us, record) select ${output.commitUs}, unnest(${linesOf('$1')})`,
        records,
      )
    }
  }
}

/**
 * A commit is in the write-ahead log before queries can see it, for as long as it waits for a synchronous standby. An
 * invalidation in that time would let the old row be cached again. A transaction locks its own id until it is visible.
 */
async function untilVisible(tx: Executor, xids: ReadonlySet<string>): Promise<void> {
  const sleepIfRunning = `select pg_sleep(0.01)::text where exists (select from pg_locks
    where mode = 'ExclusiveLock' and transactionid::text = any(${linesOf('$1')}))`
  for (let poll = 0; poll < VISIBILITY_POLLS_MAX; poll++) {
    if ((await textRows(tx, sleepIfRunning, [...xids].join('\n'))).length === 0) return
  }
  throw new StoreError('a commit is not visible yet: check the synchronous standbys', { outcome: 'none' })
}
