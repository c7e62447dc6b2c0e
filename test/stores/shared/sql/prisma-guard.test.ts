// The parts of `guardPrisma` that need no server. prisma-guard-cases.ts has the transactions.
import { inspect } from 'node:util'
import pg from 'pg'
import { expect, it } from 'vitest'
import { hasRolledBack, isWriteStatement } from '../../../../src/stores/shared/sql/mysql-rollbacks.js'
import { guardPrisma, warnIfUnguardedPrisma } from '../../../../src/stores/shared/sql/prisma-guard.js'
import { captureWarnings } from '../../../core/capture-warnings.js'

class Adapter {
  readonly provider = 'postgres'
  readonly #name = 'private'
  async connect() {
    return new Adapter()
  }
  name() {
    return this.#name
  }
}

const URL = 'postgres://app:hunter2@localhost/shop'

it.each([
  ['nothing', undefined],
  ['a URL', URL],
  ['options', { connectionString: URL }],
  ['a pool', new pg.Pool({ connectionString: URL })],
  ["the adapter's class", Adapter],
])('guardPrisma rejects %s, and prints no password', async (_, value) => {
  const error = await (async () => guardPrisma(value as never))().catch((thrown) => thrown)
  expect(error).toMatchObject({ code: 'INVALID_ARGUMENT', option: 'adapter' })
  expect(inspect(error, { depth: 9 })).not.toContain('hunter2')
})

it('a guarded adapter keeps its class and its other members, and the original is unchanged', async () => {
  const guarded = guardPrisma(Object.freeze(new Adapter()))
  expect(guarded).toBeInstanceOf(Adapter)
  expect([guarded.constructor, { ...guarded }]).toEqual([Adapter, { provider: 'postgres' }])
  expect([guarded.name(), (await guarded.connect()).name()]).toEqual(['private', 'private'])
})

it("a tracer's patch of a guarded adapter runs once for each call", async () => {
  const guarded = guardPrisma(new Adapter())
  const { connect } = guarded
  let calls = 0
  guarded.connect = () => connect().finally(() => calls++)
  await guarded.connect()
  expect(calls).toBe(1)
})

it('a Prisma client without a driver adapter gets no warning, because it cannot have the guard', () => {
  const printed = captureWarnings()
  warnIfUnguardedPrisma({ $queryRawUnsafe() {}, $executeRawUnsafe() {}, _engineConfig: {} })
  expect(printed).toEqual([])
})

it.each([
  ...['INSERT', 'update', 'Delete', 'replace', 'merge', 'call', 'execute', 'truncate', 'load'].map(
    (verb) => `${verb} t`,
  ),
  'SET STATEMENT max_statement_time = 1 FOR UPDATE t SET n = 1',
  '\r\n /* a\n comment */ -- another\r\n# a third\n(update t set n = 1)',
  'BEGIN NOT ATOMIC update t set n = 1; END',
  '/*!50000 DELETE FROM t */',
  'with old as (select 1 for update)\nupdate t, old set n = 1',
  'WITH old AS (SELECT 1) DELETE FROM t',
])('after a deadlock, %j counts as a write', (sql) => expect(isWriteStatement(sql)).toBe(true))

it.each([
  'select * from t for update',
  '/* update */ set foreign_key_checks = 1',
  '-- delete\ndrop temporary table t',
  "with names as (select replace(name, 'a', 'b'), updated_at from t) select * from names for update",
])('after a deadlock, %j does not count as a write', (sql) => expect(isWriteStatement(sql)).toBe(false))

it('only the errors that roll back a whole MySQL transaction count as a rollback', () => {
  const errnos = [1020, 1062, 1205, 1206, 1213, Number.NaN]
  expect(errnos.filter((errno) => hasRolledBack('update budget_locks set n = 1', { errno }))).toEqual([
    1020, 1206, 1213,
  ])
})

it.each([
  [{ kind: 'TransactionWriteConflict' }, true],
  [{ kind: 'mysql', code: 1020 }, true],
  [{ kind: 'mysql', code: 1205 }, false],
  [{ kind: 'UniqueConstraintViolation' }, false],
])("the cause %j of Prisma's adapter 6.13 counts as a rollback: %s", (cause, expected) => {
  expect(hasRolledBack('update t set n = 1', { cause })).toBe(expected)
})
