// Rejects a fenced transaction inside another one of the same holder, where a holder's transactions cannot overlap. Each
// would wait for the other, until the server ends the outer one as idle.
import { AsyncLocalStorage } from 'node:async_hooks'
import { systemClock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import { waitAtMost } from '../../../core/time-limit.js'
import type { FenceSession } from './session.js'

/** The outer function may have started the inner transaction without awaiting it, and be about to return. */
const GRACE_MS = 1_000

interface Check {
  readonly resource: string
  readonly token: number
}

interface Outer {
  readonly connection: number
  /** The results of `idOf` for its checks. */
  readonly admitted: readonly string[]
  readonly returned: Promise<true>
}

/** Before Node 24, an enabled AsyncLocalStorage slows down every promise. So it is enabled only while it is in use. */
const outers = new AsyncLocalStorage<readonly Outer[]>()
let running = 0

const idOf = ({ databaseId: database, table }: FenceSession, { resource, token }: Check): string =>
  JSON.stringify([database, table, resource, token])

/** Runs the function of a transaction that keeps the holder's other transactions waiting. */
export async function runAsOuterTransaction<T>(
  session: FenceSession,
  checks: readonly Check[],
  work: () => Promise<T>,
): Promise<T> {
  let noteReturn = (): void => {}
  const returned = new Promise<true>((resolve) => {
    noteReturn = () => resolve(true)
  })
  const outer = { connection: session.connectionId, admitted: checks.map((check) => idOf(session, check)), returned }
  running++
  try {
    return await outers.run([...(outers.getStore() ?? []), outer], work)
  } finally {
    noteReturn()
    if (--running === 0) outers.disable()
  }
}

/** Rejects if the caller is inside `runAsOuter`, and one of its checks would wait for that transaction. */
export async function checkNotNested(session: FenceSession, checks: readonly Check[]): Promise<void> {
  for (const { connection, admitted, returned } of outers.getStore() ?? []) {
    const blocked = checks.find(
      (check) => connection !== session.connectionId && admitted.includes(idOf(session, check)),
    )
    if (blocked === undefined || (await waitAtMost(systemClock, GRACE_MS, returned))) continue
    throw new StoreError(
      `a fenced transaction for ${JSON.stringify(blocked.resource)} was started inside another one. On Galera and in a group with several primaries, a holder's transactions run one at a time: use the tx of the outer transaction, or start this one after it`,
      { outcome: 'none', permanent: true },
    )
  }
}
