// The SQL of the random programs' statements, which all use the table `entries`.
import type { Statement, ValueKind } from './programs.js'

export type Engine = 'postgres' | 'mysql'

export const CREATE_ENTRIES_SQL: Record<Engine, string> = {
  postgres: 'create table entries (id serial primary key, v text)',
  mysql: 'create table entries (id serial primary key, v text not null)',
}

export const FAILING_POSTGRES_SQL = 'select 1 / 0'
/** The server rejects this statement when it is prepared, and other failing ones when they run. */
export const UNPREPARABLE_SQL = 'update nothing set v = 1'

const POSTGRES_CASTS: Partial<Record<ValueKind, string>> = { bytes: '::bytea', json: '::json', date: '::timestamptz' }

/** Only an insert has a parameter. On Postgres, `fail` is a read, because an error would end the transaction. */
export function toSql(engine: Engine, { op, kind }: Pick<Statement, 'op' | 'kind'>): string {
  if (op === 'append') return "update entries set v = concat(v, '+')"
  if (op === 'delete') return "delete from entries where v like '%++'"
  if (op === 'fail' && engine === 'mysql')
    return kind === 'number' ? UNPREPARABLE_SQL : 'insert into entries (v) values (null)'
  if (op !== 'insert') return 'select v from entries order by id'

  if (engine === 'postgres') return `insert into entries (v) values ($1${POSTGRES_CASTS[kind] ?? ''}::text)`
  return `insert into entries (v) values (${kind === 'bytes' ? 'hex(?)' : '?'})`
}
