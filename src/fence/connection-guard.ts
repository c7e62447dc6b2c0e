// Keeps statements from running after their fenced transaction has ended. When one branch of a `Promise.all` fails, the
// transaction is rolled back while the other branches go on. Without this guard, their next statements would commit
// without the fence.
import { StoreError } from '../core/errors.js'

export const transactionEnded = (): StoreError =>
  new StoreError('the fenced transaction has ended: await every statement inside its function', { outcome: 'none' })

/** Calls `work` with a connection of pg or mysql2 that refuses statements once `work` has ended. */
export async function withGuardedConnection<Connection, Result>(
  connection: Connection,
  work: (connection: Connection) => Result | PromiseLike<Result>,
): Promise<Result> {
  // With postgres.js, the connection is a function. It needs no guard here, because Holdfast's Postgres driver adds
  // one.
  if (typeof connection !== 'object' || connection === null) return work(connection)
  let isOpen = true
  const guarded = new Proxy(connection, {
    get(target, name) {
      const member: unknown = Reflect.get(target, name)
      if (typeof member !== 'function' || (name !== 'query' && name !== 'execute')) return member
      return (...values: unknown[]) => (isOpen ? member.apply(target, values) : Promise.reject(transactionEnded()))
    },
  })
  try {
    return await work(guarded)
  } finally {
    isOpen = false
  }
}
