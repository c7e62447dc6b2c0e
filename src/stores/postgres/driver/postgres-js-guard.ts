// While a guarded transaction has a connection, only its own statements reach that connection. Once the transaction has
// ended or lost the connection, its statements reach none.
//
// A statement is the owner's if its `handler` carries the same `Guard` as the connection's `reserved`. postgres.js
// creates both functions anew for each transaction, so nothing has to be cleared. Three kinds of handler get the guard:
//
// | handler of      | gets the guard in | because                                                      |
// | --------------- | ----------------- | ------------------------------------------------------------ |
// | the transaction | `installGuard`    | it belongs to a statement that was built with `tx`           |
// | a savepoint     | `intercept`       | its first statement has a name that `guardedSavepoint` chose |
// | a `tx.file`     | `guarded`         | it belongs to a statement that a guarded method has returned |
//
// Only postgres.js 3 needs this, because it goes on using a transaction after its connection has closed. The remaining
// statements then throw outside of any promise, or run on the connection's replacement: outside their fence check, or
// inside another transaction, which their `commit`, `rollback` or failure ends.
import { systemClock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import { getOrInsert } from '../../../core/maps.js'
import { sleep } from '../../../core/sleep.js'
import { transactionEnded } from '../../../fence/connection-guard.js'

/** Identifies a guarded transaction, and aborts when that transaction has ended. */
type Guard = AbortController

/** Unlike the key of a WeakMap, a property is found through a Proxy, and by another copy of Holdfast. */
const GUARD = Symbol.for('holdfast.postgres-js.guard')

interface CarriesGuard {
  [GUARD]?: Guard
}

/**
 * A statement of postgres.js. Awaiting the statement calls `handler`, which sends it. That can happen long after the
 * statement was built. Each transaction and each savepoint has its own handler.
 */
interface Statement {
  readonly strings: readonly string[]
  readonly args: readonly { readonly value?: unknown }[]
  handler: CarriesGuard & ((statement: Statement) => void)
  reject(error: unknown): void
}

// Private API of postgres: a statement's handler, to tell a statement from another promise.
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
  /** Missing before 3.4.2. */
  onclose?: ((error: unknown) => void) | null
  /** Becomes null when the transaction ends or the connection closes. */
  reserved?: CarriesGuard | null
}

/** Whether a transaction is guarded, by `guarded` or by `guardInPlace`. */
const guards = new WeakMap<object, Promise<boolean>>()
const GUARDED = Promise.resolve(true)
const interceptedConnections = new WeakSet<Connection>()
const PROBE = 'holdfast_probe'
/** Begins the names of a guarded transaction's savepoints. It is one word, because `transform` can rewrite a name. */
const SAVEPOINT_PREFIX = 'holdfast'

/**
 * Guards a transaction that the application has opened. Resolves with false if it stays exposed to the flaw: on a
 * reserved connection, or after a savepoint, whose enclosing transaction is out of reach.
 */
export const guardInPlace = (tx: PostgresJsTransaction): Promise<boolean> =>
  getOrInsert(guards, tx, () => installGuard(tx, { isNew: false }))

/** Guards a transaction that Holdfast has just opened. */
export const guardNew = (tx: PostgresJsTransaction): Promise<unknown> => installGuard(tx, { isNew: true })

async function installGuard(tx: PostgresJsTransaction, { isNew }: { readonly isNew: boolean }): Promise<boolean> {
  // postgres.js sends a statement only when it is awaited. Only the statements of version 3 have a `canceller`.
  // This harmless statement reveals the connection, and fails if a foreign statement has already ended the transaction.
  // Private API of postgres: the option onexecute, to get the connection.
  const statement = tx.unsafe('lock table pg_catalog.pg_am in access share mode', [], { onexecute })
  // Private API of postgres: a statement's canceller, to recognize version 3.
  if (!isStatement(statement) || !('canceller' in statement)) return true
  const { savepoint } = tx
  if (savepoint === undefined) return false
  // Private API of postgres: a statement's handler (written), to identify its transaction.
  const earlier = statement.handler[GUARD]
  const guard = earlier ?? new AbortController()
  statement.handler[GUARD] = guard
  let reserved: CarriesGuard | undefined

  function onexecute(connection: Connection): boolean {
    intercept(connection)
    abortOnClose(connection, guard)
    // Private API of postgres: connection.reserved (written), to note the connection's owner.
    reserved = connection.reserved ?? undefined
    if (isNew && reserved !== undefined) reserved[GUARD] = guard
    return true
  }

  await statement
  if (reserved === undefined) return false
  // An earlier call has passed this transaction as another object, such as a tracer's Proxy.
  if (earlier !== undefined) return reserved[GUARD] === guard
  tx.savepoint = guardedSavepoint(savepoint, guard.signal, guard)
  tx.file = guarded(tx.file, guard.signal, guard)
  // After a savepoint, `tx` may be that of the savepoint. As the owner, it would keep out the transaction's `commit`.
  if (!isNew && (await hasNoSavepoints(savepoint))) reserved[GUARD] ??= guard
  return reserved[GUARD] === guard
}

/** Savepoints are numbered within their transaction. `intercept` answers this one, so the server never sees it. */
async function hasNoSavepoints(savepoint: Method): Promise<boolean> {
  const name = await savepoint(PROBE, () => {}).catch((probed: unknown) => probed)
  // Private API of postgres: the names of savepoints, to detect an earlier savepoint.
  return name === `"s0_${PROBE}"`
}

function abortOnClose(connection: Connection, guard: Guard): void {
  // Private API of postgres: connection.onclose (written), to learn that the connection has closed.
  const { onclose } = connection
  connection.onclose = (error) => {
    guard.abort(error)
    onclose?.(error)
  }
}

function intercept(connection: Connection): void {
  if (interceptedConnections.has(connection)) return
  interceptedConnections.add(connection)
  if (connection.onclose === undefined) addOnClose(connection)
  // Private API of postgres: connection.execute (written), to stop statements before they are sent.
  const { execute } = connection
  connection.execute = (statement) => {
    // Private API of postgres: a statement's strings, args, handler and reject, to recognize and reject it.
    const [text] = statement.strings
    const name = text === 'savepoint ' ? String(statement.args[0]?.value) : ''
    const owner = connection.reserved?.[GUARD]
    if (owner !== undefined && name.toLowerCase().includes(SAVEPOINT_PREFIX)) statement.handler[GUARD] ??= owner
    const sender = statement.handler[GUARD]
    if (name.endsWith(`_${PROBE}"`)) statement.reject(name)
    else if (sender?.signal.aborted) statement.reject(sender.signal.reason)
    else if (owner !== undefined && sender !== owner) statement.reject(foreignStatement())
    else {
      if (text === 'commit' || text === 'rollback') sender?.abort(transactionEnded())
      return execute(statement)
    }
    return true
  }
}

const foreignStatement = (): StoreError =>
  new StoreError(
    'the statement was not sent, because postgres.js 3 would run it inside a transaction that Holdfast guards. Its own transaction has ended or lost its connection, or its savepoint or file function was taken from tx before Holdfast got that tx',
    { outcome: 'none' },
  )

/** Makes a release before 3.4.2 call `onclose` when a transaction loses its connection, or returns it to the pool. */
function addOnClose(connection: Connection): void {
  // Private API of postgres: connection.reserved (written), to notice a close.
  let { reserved } = connection
  Object.defineProperty(connection, 'reserved', {
    get: () => reserved,
    set(value: CarriesGuard | null) {
      reserved = value
      if (value !== null) return
      connection.onclose?.(new Error('the connection of this transaction has closed'))
      connection.onclose = null
    },
  })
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

/**
 * Wraps the `tx` of postgres.js, so that its methods, statements and savepoints fail once the signal has aborted. With
 * a `guard`, they count as that transaction's own.
 */
export function guarded<Target extends object>(target: Target, signal: AbortSignal, guard?: Guard): Target {
  const proxy = new Proxy(target, {
    apply(method, self, values) {
      signal.throwIfAborted()
      const result: unknown = Reflect.apply(method as Method, self, values)
      if (isStatement(result)) {
        // Private API of postgres: a statement's handler (written) and reject, to stop one that is awaited later.
        result.handler = new Proxy(result.handler, {
          apply: (send) => (signal.aborted ? result.reject(signal.reason) : send(result)),
        })
        if (guard !== undefined) result.handler[GUARD] = guard
      }
      return result
    },
    get(object, name) {
      const member: unknown = Reflect.get(object, name)
      if (typeof member !== 'function') return member
      return guarded(name === 'savepoint' ? guardedSavepoint(member as Method, signal, guard) : member, signal, guard)
    },
  })
  guards.set(proxy, GUARDED)
  return proxy
}

/**
 * Wraps `tx.savepoint`, which needs the same guards as `begin`: postgres.js gives a savepoint a new `tx`, and sends a
 * ROLLBACK if its callback rejects. The arguments are a tagged template, or an optional name and a callback.
 */
function guardedSavepoint(savepoint: Method, signal: AbortSignal, guard?: Guard): Method {
  return (...values) =>
    new Promise((resolve, reject) => {
      // Otherwise `intercept` would take this savepoint for one of the connection's next owner.
      signal.throwIfAborted()
      const isTemplate = Array.isArray(values[0])
      const work = async (tx: Method) => {
        const result = isTemplate ? tx(...values) : (values.at(-1) as Method)(tx)
        return Array.isArray(result) ? Promise.all(result) : result
      }
      const use = (tx: Method) =>
        pendingIfAborted(work(guarded(tx, signal, guard)), signal, () => reject(signal.reason))
      const given = isTemplate ? [] : values.slice(0, -1)
      const name = guard === undefined ? given : [[SAVEPOINT_PREFIX, ...given].join('_')]
      savepoint(...name, use).then(resolve, reject)
    })
}
