// Warns if the application's function begins or ends a transaction on the connection of pg that it has borrowed.
// Rejecting its further statements would be worse, because the first half of its writes is already committed.
//
// The warning relies on the server's notices, so `client_min_messages = error` hides it. It also misses a `commit` that
// is followed by `begin` or by an error, unless the function sent its own `begin` first.
import { systemClock } from '../../../core/clock.js'
import { warn } from '../../../core/warnings.js'

/** The SQLSTATEs of the server's notices for a `begin` inside a transaction, and for a `commit` outside of one. */
const MISPLACED: readonly unknown[] = ['25001', '25P01']

/** A wrapper of a connection may have no `off`. */
interface NoticeEmitter {
  on(event: 'notice', listener: typeof onNotice): unknown
  off?(event: 'notice', listener: typeof onNotice): unknown
}

/** Listens while `run` is pending, which costs no round trip. */
export async function withInnerTransactionWarning<T>(connection: object, run: () => Promise<T>): Promise<T> {
  const notices = connection as NoticeEmitter
  if (notices.off === undefined) return run()
  notices.on('notice', onNotice)
  try {
    return await run()
  } finally {
    notices.off('notice', onNotice)
  }
}

function onNotice({ code }: { readonly code?: string }): void {
  if (!MISPLACED.includes(code)) return
  warn(systemClock, {
    code: 'HOLDFAST_UNGUARDED_TRANSACTION',
    key: 'inner transaction',
    summary:
      'a function of fence.transaction or postgresJournal sent its own begin, commit or rollback. After such a commit or rollback, writes have no fence, and the journal can lose or repeat values',
    nextStep: "Use a savepoint instead, and do not call an ORM's transaction method on tx",
  })
}
