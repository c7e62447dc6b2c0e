// Some callbacks, such as that of `fence.transaction`, borrow a connection from Holdfast. These tests use it too late,
// or end its transaction early, and compare the result with `CALLBACK_OUTCOMES` in late-table.ts.
import { promisify } from 'node:util'
import { expect, it } from 'vitest'
import { CALLBACK_OUTCOMES, type CallbackScenario } from './late-table.js'
import { insertNoteSql, uniqueName } from './lock-waits.js'

export const BRANCH_FAILURE = new Error('another branch has failed')

type DeferredStatement = () => unknown

/** One interface to the ways in which the drivers send a statement. */
interface Connection {
  send(sql: string): unknown
  withCallback?(sql: string): Promise<unknown>
  /** Builds a statement, and returns the function that runs it. */
  prepare(sql: string): DeferredStatement | Promise<DeferredStatement>
}

function wrapConnection(borrowed: unknown): Connection {
  const tx = Object(borrowed)

  // postgres.js
  if ('unsafe' in tx) {
    return {
      send: (sql) => tx.unsafe(sql),
      prepare(sql) {
        const statement = tx.unsafe(sql, [], { prepare: true })
        return () => statement
      },
    }
  }

  // SQLite
  if ('exec' in tx) {
    return {
      send: (sql) => tx.exec(sql),
      prepare(sql) {
        const statement = tx.prepare(sql)
        return () => statement.run()
      },
    }
  }

  // pg or mysql2
  function send(sql: string): Promise<unknown> {
    const sent: Promise<unknown> = tx.query(sql)
    sent.catch(() => {}) // Avoids an unhandled rejection, because nothing awaits a promise in a returned array.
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

const sendInOrder = (tx: Connection, [first, ...rest]: readonly string[]): unknown =>
  first && andThen(tx.send(first), () => sendInOrder(tx, rest))

function failCallback(): never {
  throw BRANCH_FAILURE
}

/** `runCallback` runs `work` in a transaction. The scenario settles as the caller would see it. */
type Scenario = (
  runCallback: (work: (tx: Connection) => unknown) => Promise<unknown>,
  firstInsert: string,
  secondInsert: string,
) => unknown

/** Builds a statement inside the callback, and runs it after the transaction has ended. */
const runAfter =
  (
    end: 'commit' | 'rollback',
    build: (tx: Connection, sql: string) => DeferredStatement | Promise<DeferredStatement>,
  ): Scenario =>
  async (runCallback, sql) => {
    let lateStatement: DeferredStatement | undefined
    const saveAndEnd = (statement: DeferredStatement): void => {
      lateStatement = statement
      if (end === 'rollback') failCallback()
    }

    const outcome = await runCallback((tx) => andThen(build(tx, sql), saveAndEnd)).catch((error: unknown) => error)
    expect.soft(outcome).toBe(end === 'rollback' ? BRANCH_FAILURE : undefined)

    return lateStatement?.()
  }

const sendBetweenTwoWrites =
  (...statements: string[]): Scenario =>
  (runCallback, firstInsert, secondInsert) =>
    runCallback((tx) => sendInOrder(tx, [firstInsert, ...statements, secondInsert]))

const SCENARIOS: Record<CallbackScenario, Scenario> = {
  'a statement after the rollback': runAfter('rollback', (tx, sql) => () => tx.send(sql)),
  'a statement after the commit': runAfter('commit', (tx, sql) => () => tx.send(sql)),
  'a late statement with a callback': runAfter('rollback', (tx, sql) => () => tx.withCallback?.(sql)),
  'a prepared statement after the rollback': runAfter('rollback', (tx, sql) => tx.prepare(sql)),
  'a prepared statement after the commit': runAfter('commit', (tx, sql) => tx.prepare(sql)),
  'an inner commit between two writes': sendBetweenTwoWrites('commit'),
  'an uppercase COMMIT between two writes': sendBetweenTwoWrites('COMMIT'),
  'a commit and a begin between two writes': sendBetweenTwoWrites('commit', 'begin'),
  'a commit between two writes in one string': (runCallback, firstInsert, secondInsert) =>
    runCallback((tx) => tx.send(`${firstInsert}; commit; ${secondInsert}`)),
  'a failure after an inner transaction': (runCallback, sql) =>
    runCallback((tx) => andThen(sendInOrder(tx, ['begin', sql, 'commit']), failCallback)),
  'a caught error of an inner rollback': (runCallback, sql) =>
    runCallback((tx) => Promise.resolve(sendInOrder(tx, [sql, 'rollback'])).catch(() => {})),
  'a returned array of two writes': (runCallback, firstInsert, secondInsert) =>
    runCallback((tx) => [tx.send(firstInsert), tx.send(secondInsert)]),
  // The second insert fails with a duplicate key.
  'a returned array with a failing statement': (runCallback, sql) => runCallback((tx) => [tx.send(sql), tx.send(sql)]),
}

/** Adds a test for each scenario in `CALLBACK_OUTCOMES[name]`. `borrow` runs its argument as that callback. */
export function defineCallbackTests(
  name: string,
  borrow: (work: (tx: unknown) => unknown) => unknown,
  hasNote: (id: string) => Promise<boolean>,
): void {
  for (const [scenario, expectedOutcome] of Object.entries(CALLBACK_OUTCOMES[name] ?? {})) {
    it(`${name}, ${scenario}: ${expectedOutcome}`, async () => {
      const firstId = uniqueName()
      const secondId = uniqueName()
      const runCallback = async (work: (tx: Connection) => unknown) => borrow((tx) => work(wrapConnection(tx)))

      const [{ status }] = await Promise.allSettled([
        SCENARIOS[scenario as CallbackScenario](runCallback, insertNoteSql(firstId), insertNoteSql(secondId)),
      ])

      const settlement = status === 'rejected' ? 'rejects' : 'resolves'
      const storedRows = Number(await hasNote(firstId)) + Number(await hasNote(secondId))
      expect(`${settlement}, stores ${storedRows}`).toBe(expectedOutcome)
    })
  }
}
