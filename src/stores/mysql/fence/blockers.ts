// Finds the transactions that block a fence check. MySQL does not show an ordinary user who holds a lock. So each
// connection id is probed for marks: locked keys that announce a transaction's resource and token (see marks.ts).
import type { Blocker } from '../../../fence/wait-monitor.js'
import type { ResourceMarks } from './marks.js'
import { type FenceSession, fallbackUnlessRolledBack, type ServerThread } from './session.js'

export interface MysqlBlocker extends Blocker {
  /** When its state last changed, in seconds of the server's clock. */
  readonly since: number
}

interface BlockerSearchResult {
  /** The transactions that have marked the resource. Those with `isAtFence` are themselves waiting for its row. */
  readonly marked: readonly (MysqlBlocker & Pick<ServerThread, 'isAtFence'>)[]
  /** Not all transactions have marks, so any other with row locks is a suspect. */
  suspects(): Promise<MysqlBlocker[]>
}

/** The process list hides other users' connections, so this many ids on each side of our own are probed too. */
const NEARBY_IDS = 1_000

/** Compares the tokens of other transactions with `token`. Without `marks`, it finds only suspects. */
export async function findBlockers(
  session: FenceSession,
  marks: ResourceMarks | undefined,
  token: number,
): Promise<BlockerSearchResult> {
  const threads = await session.readThreads().catch(fallbackUnlessRolledBack(new Map<number, ServerThread>()))
  const toBlocker = (connection: number, token: Blocker['token']) => {
    const { idleMs, since = 0, isAtFence = false } = threads.get(connection) ?? {}
    return { connection, token, idleMs, since, isAtFence }
  }

  const marked: ReturnType<typeof toBlocker>[] = []
  const collectMarked = async (ids: readonly number[]): Promise<void> => {
    if (marks === undefined) return
    for (const id of await marks.findMarkedConnections(session.isAnyKeyLocked, ids)) {
      marked.push(toBlocker(id, await marks.compareToken(session.isAnyKeyLocked, id, token)))
    }
  }

  await collectMarked([...threads.keys()]).catch(fallbackUnlessRolledBack(undefined))
  const hasFoundLockOwner = marked.some(({ isAtFence }) => !isAtFence)
  if (!hasFoundLockOwner) {
    const nearbyIds = Array.from({ length: 2 * NEARBY_IDS }, (_, i) => session.connectionId - NEARBY_IDS + i)
    const unlistedIds = nearbyIds.filter((id) => id > 0 && id !== session.connectionId && !threads.has(id))
    await collectMarked(unlistedIds).catch(fallbackUnlessRolledBack(undefined))
  }

  const suspects = async (): Promise<MysqlBlocker[]> =>
    (await session.readLockOwners())
      .filter((id) => threads.has(id) && !marked.some(({ connection }) => connection === id))
      .map((id) => toBlocker(id, 'unknown'))
      .sort((a, b) => a.since - b.since)
  return { marked, suspects }
}
