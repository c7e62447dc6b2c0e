// Races between a slow load and an invalidation. If a load reads a row just before an update, and caches it just after
// the invalidation, the cache serves a stale value until it expires.
//
// Each race changes a row from 'old' to 'new', waits for the library's invalidation to return, and then reads the key.
// The correct result is 'new'. Two processes share a real Redis and a real Postgres. Every library gets the same load
// function, which pauses after its query until the race lets it continue, so the overlap does not depend on luck.
import { bundleProgram } from '../../test/bundle-program.js'
import { RemoteProcess } from '../../test/cache/remote.js'
import type { PostgresServer } from '../../test/servers/postgres.js'
import type { RedisServer } from '../../test/servers/redis.js'
import { realSleep } from '../../test/servers/waiting.js'
import type { CacheLibrary, Setup } from './library.js'
import type { Worker } from './worker.js'

const WORKER_PROGRAM = await bundleProgram(new URL('worker.ts', import.meta.url))
/** Some libraries write to Redis after their read has returned, so the races allow this long for that write. */
const SETTLE_MS = 100

interface RaceContext {
  readonly key: string
  /** The process whose reads are tested. */
  readonly reader: RemoteProcess<Worker>
  readonly other: RemoteProcess<Worker>
  /** Updates the row, and then has the given process invalidate it. */
  updateAndInvalidate(invalidator: RemoteProcess<Worker>): Promise<void>
}

interface Race {
  readonly title: string
  readonly tagged?: boolean
  run(context: RaceContext): Promise<unknown>
}

/** Runs `duringLoad` while the reader's load is paused with the old row. Then finishes that load, and reads again. */
async function readAfterSlowLoad({ key, reader }: RaceContext, duringLoad: () => Promise<void>): Promise<unknown> {
  await reader.call('beginSlowRead', key)
  await duringLoad()
  await reader.call('finishSlowRead')
  await realSleep(SETTLE_MS)
  return reader.call('get', key)
}

/** The control, in which nothing overlaps. It shows that the library is set up and called correctly. */
async function withoutRace({ key, reader, other, updateAndInvalidate }: RaceContext): Promise<unknown> {
  await reader.call('get', key)
  await realSleep(SETTLE_MS)
  await updateAndInvalidate(other)
  return reader.call('get', key)
}

export const races: readonly Race[] = [
  { title: 'no race', run: withoutRace },
  {
    title: 'same process',
    run: (context) => readAfterSlowLoad(context, () => context.updateAndInvalidate(context.reader)),
  },
  {
    title: 'other process',
    run: (context) => readAfterSlowLoad(context, () => context.updateAndInvalidate(context.other)),
  },
  {
    // A read that starts after the invalidation must not share the result of a load that started before it.
    title: 'joins the load',
    async run({ key, reader, other, updateAndInvalidate }) {
      await reader.call('beginSlowRead', key)
      await updateAndInvalidate(other)
      const secondRead = reader.call('get', key)
      await realSleep(SETTLE_MS)
      await reader.call('finishSlowRead')
      return secondRead
    },
  },
  {
    // While the reader is stopped with SIGSTOP, the other process caches the new row. The reader must not overwrite it.
    title: 'frozen reader',
    run(context) {
      const { key, reader, other, updateAndInvalidate } = context
      return readAfterSlowLoad(context, () =>
        reader.whileFrozen(() => updateAndInvalidate(other).then(() => other.call('get', key))),
      )
    },
  },
  { title: 'tag, no race', tagged: true, run: withoutRace },
  {
    title: 'tag',
    tagged: true,
    run: (context) => readAfterSlowLoad(context, () => context.updateAndInvalidate(context.other)),
  },
]

export const startWorker = (...args: (string | number)[]) => new RemoteProcess<Worker>(WORKER_PROGRAM, args)

/**
 * Runs every race against one library, and returns a list of results for each run. A result is 'new', 'old' if the
 * cache keeps the stale value, or 'late' if it returns the stale value at first and the new one a moment later.
 */
export async function repeatRaces(
  library: CacheLibrary,
  redis: RedisServer,
  database: PostgresServer,
  { level, runs }: { level: Setup['level']; runs: number },
): Promise<string[][]> {
  const [reader, other] = [startWorker(redis.port, database.url), startWorker(redis.port, database.url)]

  async function runRace({ title, tagged = false, run }: Race, runNumber: number): Promise<string> {
    if (tagged && !library.hasTags) return 'no tags'
    const key = `${library.name} ${level} ${title} ${runNumber}`
    await database.sql("insert into races values ($1, 'old')", [key])
    await Promise.all([reader, other].map((worker) => worker.call('open', library.name, tagged, level)))

    const updateAndInvalidate = async (invalidator: RemoteProcess<Worker>) => {
      await database.sql("update races set value = 'new' where key = $1", [key])
      await (tagged ? invalidator.call('invalidateTag') : invalidator.call('invalidate', key))
    }

    const value = String(await run({ key, reader, other, updateAndInvalidate }))
    if (value !== 'old') return value
    await realSleep(SETTLE_MS)
    return (await reader.call('get', key)) === 'new' ? 'late' : 'old'
  }

  try {
    await database.sql('create table if not exists races (key text primary key, value text)')
    const resultsByRun: string[][] = []
    for (let runNumber = 1; runNumber <= runs; runNumber++) {
      const results: string[] = []
      for (const race of races) results.push(await runRace(race, runNumber))
      resultsByRun.push(results)
    }
    return resultsByRun
  } finally {
    reader.kill()
    other.kill()
  }
}

/** Runs every race once, with the library's entries in Redis. */
export async function runRaces(library: CacheLibrary, redis: RedisServer, database: PostgresServer): Promise<string[]> {
  return (await repeatRaces(library, redis, database, { level: 'redis', runs: 1 })).flat()
}
