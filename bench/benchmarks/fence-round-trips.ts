// Counts the round trips of each write in the `fence` benchmark, for each driver. With a distant database, round trips
// determine what a fence costs.
import { MongoClient } from 'mongodb'
import { createPool } from 'mysql2/promise'
import postgres from 'postgres'
import postgres4 from 'postgres4'
import { MongodbServer } from '../../test/servers/mongodb.js'
import { MysqlServer } from '../../test/servers/mysql.js'
import { PostgresServer } from '../../test/servers/postgres.js'
import { RedisServer } from '../../test/servers/redis.js'
import { createPgPool } from '../../test/stores/postgres/clients.js'
import type { Defer, SampledSubject, Samples } from '../harness/benchmark.js'
import {
  BY_HAND,
  GRANT_STEPS,
  grantSequence,
  type Writes,
  withIoredis,
  withMongodb,
  withMysql2,
  withPg,
  withPostgresJs,
} from '../measure/fenced-writes.js'
import { redisAt } from '../measure/redis.js'
import { countingProxy } from '../measure/round-trips.js'

/** Each column has a title, a method of `Writes`, and a pattern of grants from `GRANT_STEPS`. */
const COLUMNS = [
  ['by hand', BY_HAND, 'new token'],
  ['admit, lock', 'admit', 'new token'],
  ['admit, leader', 'admit', 'repeated token'],
  ['transaction, lock', 'transaction', 'new token'],
  ['transaction, leader', 'transaction', 'repeated token'],
  ['set', 'set', 'new token'],
] as const

type OpenWrites = (port: number, defer: Defer) => Promise<Partial<Writes<'admit' | 'transaction' | 'set'>>>

function createSubject(
  name: string,
  serverClass: { start(): Promise<{ port: number; stop(): unknown }> },
  open: OpenWrites,
): SampledSubject {
  return {
    name,
    table: 'round trips',
    async run(_seconds, defer) {
      const server = await serverClass.start()
      defer(() => server.stop())
      const proxy = await countingProxy(server.port, defer)
      const writes = await open(proxy.port, defer)

      const sample: Record<string, number> = {}
      for (const [column, method, step] of COLUMNS) {
        const write = writes[method]
        if (write === undefined) continue
        const grantForCall = grantSequence(column, GRANT_STEPS[step])
        sample[column] = await proxy.usualRoundTrips((n) => write(grantForCall(n)))
      }
      return sample
    },
  }
}

const postgresUrl = (port: number): string => `postgres://postgres@127.0.0.1:${port}/postgres`

const postgresJs =
  (open: typeof postgres): OpenWrites =>
  (port, defer) => {
    const sql = open(postgresUrl(port), { onnotice: () => {} })
    defer(() => sql.end())
    return withPostgresJs(sql)
  }

export default {
  title: 'The round trips of a fenced write without contention',
  seconds: 1, // Ignored, because a sample is a fixed number of calls.
  isSingle: true,
  subjects: [
    createSubject('pg', PostgresServer, (port, defer) => {
      const pool = createPgPool(postgresUrl(port))
      defer(() => pool.end())
      return withPg(pool)
    }),
    createSubject('postgres.js 3', PostgresServer, postgresJs(postgres)),
    createSubject('postgres.js 4', PostgresServer, postgresJs(postgres4 as never)),
    createSubject('mysql2 on MariaDB', MysqlServer, (port, defer) => {
      const pool = createPool(`mysql://root@127.0.0.1:${port}/test`)
      defer(() => pool.end())
      return withMysql2(pool)
    }),
    createSubject('mongodb', MongodbServer, (port, defer) => {
      const client = new MongoClient(`mongodb://127.0.0.1:${port}/test?directConnection=true`)
      defer(() => client.close())
      return withMongodb(client.db())
    }),
    createSubject('ioredis', RedisServer, (port, defer) => withIoredis(redisAt(port, defer))),
  ],
} satisfies Samples
