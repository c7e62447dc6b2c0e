// The races. In each, a row changes from 'old' to 'new' and the invalidation returns. The result is what a read that
// begins after that returns. Two processes share a real Redis and a real Postgres.

import { bundleProgram } from '../../test/bundle-program.js'
import { RemoteProcess } from '../../test/cache/remote.js'
import type { PostgresServer } from '../../test/servers/postgres.js'
import type { RedisServer } from '../../test/servers/redis.js'
import { realSleep } from '../../test/servers/waiting.js'
import type { CacheLibrary } from './library.js'
import type { Worker } from './worker.js'

const PROGRAM = await bundleProgram(new URL('worker.ts', import.meta.url))
/** Some libraries write to Redis after their read has returned. */
const SETTLE_MS = 100

interface Stage {
  readonly key: string
  readonly reader: RemoteProcess<Worker>
  readonly other: RemoteProcess<Worker>
  /** Changes the row, and invalidates it in this process. */
  write(process: RemoteProcess<Worker>): Promise<void>
}

interface Race {
  readonly title: string
  readonly tagged?: boolean
  run(stage: Stage): Promise<unknown>
}

async function readAfterSlowLoad({ key, reader }: Stage, meanwhile: () => Promise<void>): Promise<unknown> {
  await reader.call('beginSlowRead', key)
  await meanwhile()
  await reader.call('finishSlowRead')
  await realSleep(SETTLE_MS)
  return reader.call('get', key)
}

/** The control: it shows that the library is set up and called correctly. */
async function withoutRace({ key, reader, other, write }: Stage): Promise<unknown> {
  await reader.call('get', key)
  await realSleep(SETTLE_MS)
  await write(other)
  return reader.call('get', key)
}

export const races: readonly Race[] = [
  { title: 'no race', run: withoutRace },
  { title: 'same process', run: (stage) => readAfterSlowLoad(stage, () => stage.write(stage.reader)) },
  { title: 'other process', run: (stage) => readAfterSlowLoad(stage, () => stage.write(stage.other)) },
  {
    title: 'joins the load',
    async run({ key, reader, other, write }) {
      await reader.call('beginSlowRead', key)
      await write(other)
      const joining = reader.call('get', key)
      await realSleep(SETTLE_MS)
      await reader.call('finishSlowRead')
      return joining
    },
  },
  {
    title: 'frozen reader',
    run(stage) {
      const { key, reader, other, write } = stage
      return readAfterSlowLoad(stage, () => reader.whileFrozen(() => write(other).then(() => other.call('get', key))))
    },
  },
  { title: 'tag, no race', tagged: true, run: withoutRace },
  { title: 'tag', tagged: true, run: (stage) => readAfterSlowLoad(stage, () => stage.write(stage.other)) },
]

export const startWorker = (...args: (string | number)[]) => new RemoteProcess<Worker>(PROGRAM, args)

/** One row of the table. */
export async function runRaces(library: CacheLibrary, redis: RedisServer, database: PostgresServer): Promise<string[]> {
  const [reader, other] = [startWorker(redis.port, database.url), startWorker(redis.port, database.url)]

  async function resultOf({ title, tagged = false, run }: Race): Promise<string> {
    if (tagged && !library.hasTags) return 'no tags'
    const key = `${library.name} ${title}`
    await database.sql("insert into races values ($1, 'old')", [key])
    await Promise.all([reader, other].map((process) => process.call('open', library.name, tagged)))
    const write = async (process: RemoteProcess<Worker>) => {
      await database.sql("update races set value = 'new' where key = $1", [key])
      await (tagged ? process.call('invalidateTag') : process.call('invalidate', key))
    }
    return String(await run({ key, reader, other, write }))
  }

  try {
    await database.sql('create table if not exists races (key text primary key, value text)')
    const results: string[] = []
    for (const race of races) results.push(await resultOf(race))
    return results
  } finally {
    reader.kill()
    other.kill()
  }
}
