// Works around a flaw of postgres.js 3, which goes on using a transaction after its connection has closed. The next
// statement would throw outside of any promise, or would run on a new connection, outside the transaction and its fence
// check. So once the connection has closed, the transaction rejects all statements.
import { systemClock } from '../../../core/clock.js'
import { getOrInsert } from '../../../core/maps.js'
import { sleep } from '../../../core/sleep.js'
import { transactionEnded } from '../../../fence/connection-guard.js'

/**
 * A statement of postgres.js. Awaiting the statement calls `handler`, which sends it. That can happen long after the
 * statement was built. Each transaction and each savepoint has its own handler.
 */
interface Statement {
  readonly strings: readonly string[]
  readonly args: readonly { readonly value?: unknown }[]
  handler(statement: Statement): void
  reject(error: unknown): void
}

export const isStatement = (value: unknown): value is Statement => value instanceof Promise && 'handler' in value

type Method = (...values: unknown[]) => Promise<unknown>

/** The `tx` of `sql.begin`. A reserved connection has no `savepoint`. */
export interface PostgresJsTransaction {
  unsafe(text: string, values?: never[], options?: object): Promise<unknown>
  savepoint?: Method
  file: Method
}

/** A connection of postgres.js 3. The pool reuses this object for a new socket. */
interface Connection {
  execute(statement: Statement): boolean
  onclose: ((error: unknown) => void) | null
}

/** Whether a transaction is guarded, by `guarded` or by `guardInPlace`. */
const guards = new WeakMap<object, Promise<boolean>>()
const GUARDED = Promise.resolve(true)
const interceptedConnections = new WeakSet<Connection>()
/** For the handler of each guarded transaction, a controller that aborts when the transaction has ended. */
const endings = new WeakMap<object, AbortController>()
const PROBE = 'holdfast_probe'

/**
 * Guards a transaction that the application has opened. Resolves with false if it stays exposed to the flaw: on a
 * reserved connection, or after a savepoint, whose enclosing transaction is out of reach.
 */
export const guardInPlace = (tx: PostgresJsTransaction): Promise<boolean> =>
  getOrInsert(guards, tx, () => installGuard(tx))

async function installGuard(tx: PostgresJsTransaction): Promise<boolean> {
  let connection: Connection | undefined
  const onexecute = (used: Connection): boolean => {
    connection = used
    return true
  }
  // postgres.js sends a statement only when it is awaited. Only the statements of version 3 have a `canceller`.
  // This harmless statement reveals the connection.
  const statement = tx.unsafe('lock table pg_catalog.pg_am in access share mode', [], { onexecute })
  if (!isStatement(statement) || !('canceller' in statement)) return true
  const { savepoint } = tx
  if (savepoint === undefined) return false
  await statement
  if (connection === undefined) return false
  intercept(connection)

  const ended = new AbortController()
  endings.set(statement.handler, ended)
  const { onclose } = connection
  connection.onclose = (error) => {
    ended.abort(error)
    onclose?.(error)
  }
  tx.savepoint = guardedSavepoint(savepoint, ended.signal)
  tx.file = guarded(tx.file, ended.signal)
  // Savepoints are numbered within their transaction. `intercept` answers this one, so the server never sees it.
  const name = await savepoint(PROBE, () => {}).catch((probed: unknown) => probed)
  return name === `"s0_${PROBE}"`
}

function intercept(connection: Connection): void {
  if (interceptedConnections.has(connection)) return
  interceptedConnections.add(connection)
  const { execute } = connection
  connection.execute = (statement) => {
    const [text] = statement.strings
    const name = text === 'savepoint ' ? String(statement.args[0]?.value) : ''
    const ended = endings.get(statement.handler)
    if (name.endsWith(`_${PROBE}"`)) statement.reject(name)
    else if (ended?.signal.aborted) statement.reject(ended.signal.reason)
    else {
      if (text === 'commit' || text === 'rollback') ended?.abort(transactionEnded())
      return execute(statement)
    }
    return true
  }
}

/** Settles like `working`. If the signal has aborted by then, it calls `onAborted` and stays pending. */
export async function pendingIfAborted<T>(
  working: Promise<T>,
  signal: AbortSignal,
  onAborted?: () => void,
): Promise<T> {
  // When a connection closes, its statement can fail just before postgres.js reports the close. So after a failure,
  // give the signal a moment to abort.
  await working.catch(() => sleep(systemClock, 0))
  if (!signal.aborted) return working
  onAborted?.()
  return new Promise<never>(() => {})
}

/** Wraps the `tx` of postgres.js, so that its methods, statements and savepoints fail once the signal has aborted. */
export function guarded<Target extends object>(target: Target, signal: AbortSignal): Target {
  const proxy = new Proxy(target, {
    apply(method, self, values) {
      signal.throwIfAborted()
      const result: unknown = Reflect.apply(method as Method, self, values)
      if (isStatement(result)) {
        result.handler = new Proxy(result.handler, {
          apply: (send) => (signal.aborted ? result.reject(signal.reason) : send(result)),
        })
      }
      return result
    },
    get(object, name) {
      const member: unknown = Reflect.get(object, name)
      if (typeof member !== 'function') return member
      return guarded(name === 'savepoint' ? guardedSavepoint(member as Method, signal) : member, signal)
    },
  })
  guards.set(proxy, GUARDED)
  return proxy
}

/**
 * Wraps `tx.savepoint`, which needs the same guards as `begin`: postgres.js gives a savepoint a new `tx`, and sends a
 * ROLLBACK if its callback rejects. The arguments are a tagged template, or an optional name and a callback.
 */
function guardedSavepoint(savepoint: Method, signal: AbortSignal): Method {
  return (...values) =>
    new Promise((resolve, reject) => {
      const isTemplate = Array.isArray(values[0])
      const work = async (tx: Method) => {
        const result = isTemplate ? tx(...values) : (values.at(-1) as Method)(tx)
        return Array.isArray(result) ? Promise.all(result) : result
      }
      const use = (tx: Method) => pendingIfAborted(work(guarded(tx, signal)), signal, () => reject(signal.reason))
      savepoint(...(isTemplate ? [] : values.slice(0, -1)), use).then(resolve, reject)
    })
}
