// The journal lends a pg connection to the application's callback, inside a transaction. If the callback sends its own
// `begin`, `commit` or `rollback`, its later writes can run outside that transaction. So can those of `fence.transaction`,
// whose guard sees only the first statement in a string. This file only warns. Rejecting the later statements would be
// worse, because the first half of the writes is already committed.
//
// The warning relies on the server's notices, so `client_min_messages = error` hides it. It also misses a `commit` that
// is followed by `begin` or by an error, unless the callback sent its own `begin` first.
import { systemClock } from '../../../core/clock.js'
import { warn } from '../../../core/warnings.js'

/** The SQLSTATEs of the server's notices for a `begin` inside a transaction, and for a `commit` outside of one. */
const MISPLACED_COMMAND_CODES: readonly unknown[] = ['25001', '25P01']

/** A wrapper of a connection may have no `off`. */
interface NoticeEmitter {
  on(event: 'notice', listener: typeof onNotice): unknown
  off?(event: 'notice', listener: typeof onNotice): unknown
}

/** Listens while `run` is pending, which costs no round trip. */
export async function withInnerTransactionWarning<T>(connection: object, run: () => Promise<T>): Promise<T> {
  const emitter = connection as NoticeEmitter
  if (emitter.off === undefined) return run()

  emitter.on('notice', onNotice)
  try {
    return await run()
  } finally {
    emitter.off('notice', onNotice)
  }
}

function onNotice({ code }: { readonly code?: string }): void {
  if (!MISPLACED_COMMAND_CODES.includes(code)) return
  warn(systemClock, {
    code: 'HOLDFAST_UNGUARDED_TRANSACTION',
    key: 'inner transaction',
    summary:
      'a function of fence.transaction or postgresJournal sent its own begin, commit or rollback. After such a commit or rollback, writes have no fence, and the journal can lose or repeat values',
    nextStep: "Use a savepoint instead, and do not call an ORM's transaction method on tx",
  })
}
