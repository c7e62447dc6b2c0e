// Checks the columns that late-table.ts has for a callback that borrows a connection.
import { promisify } from 'node:util'
import { expect, it, type MockInstance, onTestFinished, vi } from 'vitest'
import * as warnings from '../../../../src/core/warnings.js'
import { CALLBACK_OUTCOMES, type CallbackScenario } from './late-table.js'
import { insertNoteSql, uniqueName } from './lock-waits.js'

export const BRANCH_FAILURE = new Error('another branch has failed')

type Later = () => unknown

/** The ways in which a driver sends a statement. */
interface Forms {
  send(sql: string): unknown
  withCallback?(sql: string): Promise<unknown>
  /** Builds a statement, and returns the function that runs it. */
  prepare(sql: string): Later | Promise<Later>
}

function formsOf(borrowed: unknown): Forms {
  const tx = Object(borrowed)
  if ('unsafe' in tx) {
    return {
      send: (sql) => tx.unsafe(sql),
      prepare(sql) {
        const statement = tx.unsafe(sql, [], { prepare: true })
        return () => statement
      },
    }
  }
  if ('exec' in tx) {
    return {
      send: (sql) => tx.exec(sql),
      prepare(sql) {
        const statement = tx.prepare(sql)
        return () => statement.run()
      },
    }
  }
  function send(sql: string): Promise<unknown> {
    const sent: Promise<unknown> = tx.query(sql)
    sent.catch(() => {}) // nothing awaits a promise in a returned array
    return sent
  }
  const isMysql = 'execute' in tx
  return {
    send,
    withCallback: promisify((sql: string, done: () => void) => void (isMysql ? tx.connection : tx).query(sql, done)),
    async prepare(text) {
      if (!isMysql) return () => tx.query({ name: uniqueName(), text })
      const statement = await tx.prepare(text)
      return () => statement.execute([])
    },
  }
}

/** Calls `next` with the awaited value. It stays synchronous for SQLite, whose function must not return a promise. */
const andThen = <T>(value: T | Promise<T>, next: (value: T) => unknown): unknown =>
  value instanceof Promise ? value.then(next) : next(value)

const inOrder = (tx: Forms, [first, ...rest]: readonly string[]): unknown =>
  first && andThen(tx.send(first), () => inOrder(tx, rest))

function fail(): never {
  throw BRANCH_FAILURE
}

/** `first` and `second` insert a row each. Settles as the caller sees it. */
type Scenario = (run: (work: (tx: Forms) => unknown) => Promise<unknown>, first: string, second: string) => unknown

const after =
  (end: 'commit' | 'rollback', build: (tx: Forms, sql: string) => Later | Promise<Later>): Scenario =>
  async (run, sql) => {
    let late: Later | undefined
    const keep = (built: Later): void => {
      late = built
      if (end === 'rollback') fail()
    }
    const outcome = await run((tx) => andThen(build(tx, sql), keep)).catch((error: unknown) => error)
    expect.soft(outcome).toBe(end === 'rollback' ? BRANCH_FAILURE : undefined)
    return late?.()
  }

const between =
  (...statements: string[]): Scenario =>
  (run, first, second) =>
    run((tx) => inOrder(tx, [first, ...statements, second]))

const SCENARIOS: Record<CallbackScenario, Scenario> = {
  'a statement after the rollback': after('rollback', (tx, sql) => () => tx.send(sql)),
  'a statement after the commit': after('commit', (tx, sql) => () => tx.send(sql)),
  'a late statement with a callback': after('rollback', (tx, sql) => () => tx.withCallback?.(sql)),
  'a prepared statement after the rollback': after('rollback', (tx, sql) => tx.prepare(sql)),
  'a prepared statement after the commit': after('commit', (tx, sql) => tx.prepare(sql)),
  'an inner commit between two writes': between('commit'),
  'an uppercase COMMIT between two writes': between('COMMIT'),
  'a commit and a begin between two writes': between('commit', 'begin'),
  'a failure after an inner transaction': (run, sql) =>
    run((tx) => andThen(inOrder(tx, ['begin', sql, 'commit']), fail)),
  'a returned array of two writes': (run, first, second) => run((tx) => [tx.send(first), tx.send(second)]),
  'a returned array with a failing statement': (run, sql) => run((tx) => [tx.send(sql), tx.send(sql)]),
}

/** Adds a test for each cell of the row `name`. `borrow` runs its argument as that row's callback. */
export function defineCallbackTests(
  name: string,
  borrow: (work: (tx: unknown) => unknown) => unknown,
  has: (id: string) => Promise<boolean>,
): void {
  for (const [column, cell] of Object.entries(CALLBACK_OUTCOMES[name] ?? {})) {
    it(`${name}, ${column}: ${cell}`, async () => {
      const [first, second, warn] = [uniqueName(), uniqueName(), spyOnWarnings()]
      const run = async (work: (tx: Forms) => unknown) => borrow((tx) => work(formsOf(tx)))
      const [{ status }] = await Promise.allSettled([
        SCENARIOS[column as CallbackScenario](run, insertNoteSql(first), insertNoteSql(second)),
      ])
      const stored = Number(await has(first)) + Number(await has(second))
      const warns = warn.mock.calls.some(([, { code }]) => code === 'HOLDFAST_UNGUARDED_TRANSACTION')
      expect(`${status === 'rejected' ? 'rejects' : 'resolves'}, stores ${stored}${warns ? ', warns' : ''}`).toBe(cell)
    })
  }
}

/** Records each warning, also a repeat that the library would only count. */
export function spyOnWarnings(): MockInstance<typeof warnings.warn> {
  const spy = vi.spyOn(warnings, 'warn').mockImplementation(() => {})
  onTestFinished(() => spy.mockRestore())
  return spy
}
