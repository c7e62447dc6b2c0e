// Finds the transactions that block a check, from the process list and their marks.
import type { Blocker } from '../../../fence/wait-monitor.js'
import type { ResourceMarks } from './marks.js'
import { type FenceSession, fallbackUnlessRolledBack, type ServerThread } from './session.js'

export interface MysqlBlocker extends Blocker {
  /** When its state last changed, in seconds of the server's clock. */
  readonly since: number
}

interface Inspection {
  /** The transactions that have marked the resource. One that `isAtFence` is a waiter too. */
  readonly marked: readonly (MysqlBlocker & Pick<ServerThread, 'isAtFence'>)[]
  /** Not all transactions have marks, so any other with row locks is a suspect. */
  suspects(): Promise<MysqlBlocker[]>
}

/** Another user's connections are hidden. A waiter looks for their marks under so many ids on each side of its own. */
const NEARBY_IDS = 1_000

/** Compares the tokens of other transactions with `token`. Without `marks`, it finds only suspects. */
export async function findBlockers(
  session: FenceSession,
  marks: ResourceMarks | undefined,
  token: number,
): Promise<Inspection> {
  const threads = await session.readThreads().catch(fallbackUnlessRolledBack(new Map<number, ServerThread>()))
  const describe = (connection: number, token: Blocker['token']) => {
    const { idleMs, since = 0, isAtFence = false } = threads.get(connection) ?? {}
    return { connection, token, idleMs, since, isAtFence }
  }
  const marked: ReturnType<typeof describe>[] = []
  const find = async (ids: readonly number[]): Promise<void> => {
    if (marks === undefined) return
    for (const id of await marks.findMarkedConnections(session.isAnyKeyLocked, ids)) {
      marked.push(describe(id, await marks.compareToken(session.isAnyKeyLocked, id, token)))
    }
  }
  await find([...threads.keys()]).catch(fallbackUnlessRolledBack(undefined))
  if (marked.every(({ isAtFence }) => isAtFence)) {
    const nearby = Array.from({ length: 2 * NEARBY_IDS }, (_, i) => session.connectionId - NEARBY_IDS + i)
    await find(nearby.filter((id) => id > 0 && id !== session.connectionId && !threads.has(id))).catch(
      fallbackUnlessRolledBack(undefined),
    )
  }
  const suspects = async (): Promise<MysqlBlocker[]> =>
    (await session.readLockOwners())
      .filter((id) => threads.has(id) && !marked.some(({ connection }) => connection === id))
      .map((id) => describe(id, 'unknown'))
      .sort((a, b) => a.since - b.since)
  return { marked, suspects }
}
