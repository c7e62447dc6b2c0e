// The parts of `guardPrisma` that need no server: how it wraps an adapter, and how it classifies MySQL's statements and
// errors. prisma-guard-cases.ts tests it with real transactions.
import { inspect } from 'node:util'
import pg from 'pg'
import { expect, it } from 'vitest'
import { hasRolledBack, isWriteStatement } from '../../../../src/stores/shared/sql/mysql-rollbacks.js'
import { guardPrisma, warnIfUnguardedPrisma } from '../../../../src/stores/shared/sql/guard/prisma.js'
import { captureWarnings } from '../../../core/capture-warnings.js'

class FakeAdapter {
  readonly provider = 'postgres'
  readonly #name = 'private'
  async connect() {
    return new FakeAdapter()
  }
  name() {
    return this.#name
  }
}

const URL_WITH_PASSWORD = 'postgres://app:hunter2@localhost/shop'

it.each([
  ['undefined', undefined],
  ['a URL', URL_WITH_PASSWORD],
  ['connection options', { connectionString: URL_WITH_PASSWORD }],
  ['a pool', new pg.Pool({ connectionString: URL_WITH_PASSWORD })],
  ["the adapter's class", FakeAdapter],
])('guardPrisma rejects %s as an adapter, and its error reveals no password', async (_, value) => {
  const error = await (async () => guardPrisma(value as never))().catch((thrown) => thrown)

  expect(error).toMatchObject({ code: 'INVALID_ARGUMENT', option: 'adapter' })
  expect(inspect(error, { depth: 9 })).not.toContain('hunter2')
})

it('a guarded adapter keeps its class and its other members, and the original is unchanged', async () => {
  // The original is frozen, so the guard cannot change it.
  const guarded = guardPrisma(Object.freeze(new FakeAdapter()))

  expect(guarded).toBeInstanceOf(FakeAdapter)
  expect(guarded.constructor).toBe(FakeAdapter)
  expect({ ...guarded }).toEqual({ provider: 'postgres' })
  // `name` reads a private field, which works only if the method is bound to the original.
  expect(guarded.name()).toBe('private')
  expect((await guarded.connect()).name()).toBe('private')
})

it("a tracer's patch of a guarded adapter runs once for each call", async () => {
  const guarded = guardPrisma(new FakeAdapter())
  const { connect } = guarded
  let patchCalls = 0
  guarded.connect = () => connect().finally(() => patchCalls++)

  await guarded.connect()

  expect(patchCalls).toBe(1)
})

it('a Prisma client without a driver adapter gets no warning, because it cannot have the guard', () => {
  const warnings = captureWarnings()

  warnIfUnguardedPrisma({ $queryRawUnsafe() {}, $executeRawUnsafe() {}, _engineConfig: {} })

  expect(warnings).toEqual([])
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

const ERRNO = { recordChanged: 1020, duplicateKey: 1062, lockWaitTimeout: 1205, lockTableFull: 1206, deadlock: 1213 }

it('only the errors that roll back a whole MySQL transaction count as a rollback', () => {
  const errnos = [...Object.values(ERRNO), Number.NaN]

  // The table's name contains "get_lock", which must not be mistaken for a call of that function.
  const rollbackErrnos = errnos.filter((errno) => hasRolledBack('update budget_locks set n = 1', { errno }))

  expect(rollbackErrnos).toEqual([ERRNO.recordChanged, ERRNO.lockTableFull, ERRNO.deadlock])
})

// Before 6.14, the adapter's errors have no `originalCode`, and a deadlock is reported only by its kind.
it.each([
  [{ kind: 'TransactionWriteConflict' }, true],
  [{ kind: 'mysql', code: ERRNO.recordChanged }, true],
  [{ kind: 'mysql', code: ERRNO.lockWaitTimeout }, false],
  [{ kind: 'UniqueConstraintViolation' }, false],
])("the cause %j of Prisma's adapter 6.13 counts as a rollback: %s", (cause, expected) => {
  expect(hasRolledBack('update t set n = 1', { cause })).toBe(expected)
})
