// Lists and prunes the keys of a store. SCAN returns names unordered, with duplicates, and from one master only. So all
// names are collected and sorted first, and their records are read page by page.
import { byText } from '../../../core/keys.js'
import type { LeaseRecord, ListOptions } from '../../../protocol/contract.js'
import { failure, mayWorkPerKey } from '../driver/failure.js'
import type { Server } from '../driver/server.js'
import { slotOf } from '../driver/slot.js'
import { isForeign, readRecord } from './reply.js'

/** The number of names that one SCAN examines, and the number of records in one read. */
const SCAN_COUNT = 1_000
const PAGE = 100

/** The names of all keys in Redis that begin with `prefix`, sorted. */
async function namesOf(server: Server, prefix: string): Promise<string[]> {
  await server.ready()
  const names = new Set<string>()
  const pattern = `${prefix.replaceAll(/[\\*?[\]^]/g, '\\$&')}*`
  try {
    for (const send of await server.driver.masters()) {
      let cursor = '0'
      do {
        const reply = await send(['scan', cursor, 'MATCH', pattern, 'COUNT', String(SCAN_COUNT), 'TYPE', 'string'])
        const [next, found] = reply as [unknown, unknown[]]
        cursor = String(next)
        for (const name of found) if (String(name).startsWith(prefix)) names.add(String(name))
      } while (cursor !== '0')
    }
  } catch (error) {
    throw failure(error, 'a listing')
  }
  return [...names].sort(byText)
}

/** The records of the store's keys, sorted by key. `prefix` is that of the store. */
export async function* list(
  server: Server,
  prefix: string,
  { prefix: beginning = '', free = false }: ListOptions,
): AsyncGenerator<LeaseRecord> {
  const names = await namesOf(server, prefix + beginning)
  for (let first = 0; first < names.length; first += PAGE) {
    const page = names.slice(first, first + PAGE)
    for (const [at, reply] of (await inspectAll(server, page)).entries()) {
      if (isForeign(reply)) continue
      const record = readRecord(reply, (page[at] ?? '').slice(prefix.length))
      if (record !== null && (free || record.state === 'held' || record.waiters.length > 0)) yield record
    }
  }
}

/** Deletes the records of free keys that were last used `olderThanMs` ago or earlier. Returns their number. */
export async function prune(server: Server, prefix: string, olderThanMs: number): Promise<number> {
  const names = await namesOf(server, prefix)
  let count = 0
  for (let first = 0; first < names.length; first += PAGE) {
    const page = names.slice(first, first + PAGE)
    for (const indexes of groups(server, page)) {
      const keys = indexes.map((index) => page[index] ?? '')
      for (const some of await runInSlot(server, 'a pruning', 'prune', keys, [String(olderThanMs)]))
        count += Number(some)
    }
  }
  return count
}

/** The records of these names, which may be in several slots, in the same order. */
async function inspectAll(server: Server, names: readonly string[]): Promise<unknown[]> {
  const replies: unknown[] = new Array(names.length).fill(null)
  const parts = groups(server, names).map(async (indexes) => {
    const keys = indexes.map((index) => names[index] ?? '')
    const answers = (await runInSlot(server, 'a listing', 'inspect', keys, [])).flat()
    for (const [i, index] of indexes.entries()) replies[index] = answers[i]
  })
  await Promise.all(parts)
  return replies
}

/**
 * Runs a script on keys of one slot. While the slot migrates, a multi-key call may be refused, and is then repeated per
 * key. Returns the reply of each call.
 */
async function runInSlot(
  server: Server,
  what: string,
  script: 'inspect' | 'prune',
  keys: readonly string[],
  args: readonly string[],
): Promise<unknown[]> {
  const run = (some: readonly string[]) => server.run(what, script, some, args)
  try {
    return [await run(keys)]
  } catch (error) {
    if (keys.length === 1 || !mayWorkPerKey(error)) throw error
    return await Promise.all(keys.map((key) => run([key])))
  }
}

/** Returns the indexes of the names, in groups that can share a script call. In a Cluster, a group is one slot. */
function groups(server: Server, names: readonly string[]): number[][] {
  if (!server.clustered) return names.length === 0 ? [] : [[...names.keys()]]
  const bySlot = new Map<number, number[]>()
  for (const [index, name] of names.entries()) {
    const slot = slotOf(name)
    bySlot.set(slot, [...(bySlot.get(slot) ?? []), index])
  }
  return [...bySlot.values()]
}
