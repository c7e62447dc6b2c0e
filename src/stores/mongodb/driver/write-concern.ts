// Chooses what MongoDB waits for before it confirms a write.
import { messageOf } from '../../../core/causes.js'
import type { Db } from './client.js'

type Client = Db['client']

/** A failover can undo a write that less than a majority of the replica set has confirmed. */
export const MAJORITY_WRITE: object = { writeConcern: { w: 'majority' } }
export const PRIMARY_ONLY_WRITE: object = { writeConcern: { w: 1 } }
const JOURNALED_WRITE: object = { writeConcern: { w: 1, journal: true } }

/** The server checks this before it applies the write. Its code is the general BadValue. */
const NO_JOURNAL_MESSAGE = /does not have journaling enabled/
const clientsWithoutJournal = new WeakSet<Client>()

/** Undefined until the client has reached a server. Never cached, because a server can restart in a replica set. */
export function serverTypeOf(client: Client): string | undefined {
  // Private API of mongodb: client.topology.description, to recognize a standalone server.
  const servers = [...(client.topology?.description?.servers?.values() ?? [])]
  return servers.find(({ type }) => type !== 'Unknown')?.type
}

/**
 * Runs a write that must survive a crash. From version 8.0, a standalone server confirms a majority write before it is
 * in the journal, even with `journal: true`. So there, the write asks for the journal alone, unless the server has none.
 */
export async function writeDurably<T>(client: Client | undefined, write: (options: object) => Promise<T>): Promise<T> {
  if (!client || serverTypeOf(client) !== 'Standalone' || clientsWithoutJournal.has(client))
    return write(MAJORITY_WRITE)
  try {
    return await write(JOURNALED_WRITE)
  } catch (error) {
    if (!NO_JOURNAL_MESSAGE.test(messageOf(error))) throw error
    clientsWithoutJournal.add(client)
    return write(MAJORITY_WRITE)
  }
}
