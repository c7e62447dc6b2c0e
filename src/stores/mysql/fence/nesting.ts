// On a multi-primary cluster, each fenced transaction locks its resource's row exclusively. If the application nests
// two of them, the inner one waits for that lock while the outer one awaits the inner, until the server ends the outer
// one as idle. This file tracks the enclosing transactions in async-local storage, and rejects the inner one instead.
import { AsyncLocalStorage } from 'node:async_hooks'
import { systemClock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import { waitAtMost } from '../../../core/time-limit.js'
import type { FenceSession } from './session.js'

/** The outer function may have started the inner transaction without awaiting it, and be about to return. */
const GRACE_MS = 1_000

interface FenceCheck {
  readonly resource: string
  readonly token: number
}

interface OuterTransaction {
  readonly connection: number
  readonly admitted: readonly string[]
  /** Resolves when the application's function has settled. */
  readonly returned: Promise<true>
}

/** Before Node 24, an enabled AsyncLocalStorage slows down every promise. So it is enabled only while it is in use. */
const enclosingTransactions = new AsyncLocalStorage<readonly OuterTransaction[]>()
let runningCount = 0

const buildCheckId = ({ databaseId, table }: FenceSession, { resource, token }: FenceCheck): string =>
  JSON.stringify([databaseId, table, resource, token])

export async function runAsOuterTransaction<T>(
  session: FenceSession,
  checks: readonly FenceCheck[],
  work: () => Promise<T>,
): Promise<T> {
  let markReturned = (): void => {}
  const returned = new Promise<true>((resolve) => {
    markReturned = () => resolve(true)
  })
  const outer = {
    connection: session.connectionId,
    admitted: checks.map((check) => buildCheckId(session, check)),
    returned,
  }

  runningCount++
  try {
    return await enclosingTransactions.run([...(enclosingTransactions.getStore() ?? []), outer], work)
  } finally {
    markReturned()
    if (--runningCount === 0) disableTracking()
  }
}

function disableTracking(): void {
  try {
    enclosingTransactions.disable()
  } catch {
    // Cloudflare Workers does not implement `disable`. Only speed depends on it.
  }
}

export async function checkNotNested(session: FenceSession, checks: readonly FenceCheck[]): Promise<void> {
  for (const { connection, admitted, returned } of enclosingTransactions.getStore() ?? []) {
    const blockedCheck = checks.find(
      (check) => connection !== session.connectionId && admitted.includes(buildCheckId(session, check)),
    )
    if (blockedCheck === undefined) continue
    const hasOuterReturned = await waitAtMost(systemClock, GRACE_MS, returned)
    if (hasOuterReturned) continue

    throw new StoreError(
      `a fenced transaction for ${JSON.stringify(blockedCheck.resource)} was started inside another one. On Galera and in a group with several primaries, a holder's transactions run one at a time: use the tx of the outer transaction, or start this one after it`,
      { outcome: 'none', permanent: true },
    )
  }
}
