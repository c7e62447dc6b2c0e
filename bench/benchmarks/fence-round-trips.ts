// The round trips of the writes of the benchmark `fence`, with each client. They decide its cost on a distant database.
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
import { spread } from '../harness/statistics.js'
import {
  BY_HAND,
  grants,
  STEPS,
  type Writes,
  withIoredis,
  withMongodb,
  withMysql2,
  withPg,
  withPostgresJs,
} from '../measure/fenced-writes.js'
import { redisAt } from '../measure/redis.js'
import { countingProxy } from '../measure/round-trips.js'

/** The median of these calls leaves out logins, heartbeats and the preparation of statements. */
const CALLS = 7
const COLUMNS = [
  ['by hand', BY_HAND, 'new token'],
  ['admit, lock', 'admit', 'new token'],
  ['admit, leader', 'admit', 'repeated token'],
  ['transaction, lock', 'transaction', 'new token'],
  ['transaction, leader', 'transaction', 'repeated token'],
  ['set', 'set', 'new token'],
] as const

type Open = (port: number, defer: Defer) => Promise<Partial<Writes<'admit' | 'transaction' | 'set'>>>

function subject(
  name: string,
  servers: { start(): Promise<{ port: number; stop(): unknown }> },
  open: Open,
): SampledSubject {
  return {
    name,
    table: 'round trips',
    async run(_seconds, defer) {
      const server = await servers.start()
      defer(() => server.stop())
      const proxy = await countingProxy(server.port, defer)
      const writes = await open(proxy.port, defer)
      const sample: Record<string, number> = {}
      for (const [column, way, step] of COLUMNS) {
        const write = writes[way]
        if (write === undefined) continue
        const grantOf = grants(column, STEPS[step])
        const counts: number[] = []
        for (let n = 0; n < CALLS; n++) counts.push(await proxy.roundTripsOf(() => write(grantOf(n))))
        sample[column] = spread(counts).median
      }
      return sample
    },
  }
}

const postgresUrl = (port: number): string => `postgres://postgres@127.0.0.1:${port}/postgres`

const postgresJs =
  (open: typeof postgres): Open =>
  (port, defer) => {
    const sql = open(postgresUrl(port), { onnotice: () => {} })
    defer(() => sql.end())
    return withPostgresJs(sql)
  }

export default {
  title: 'The round trips of a fenced write without contention',
  seconds: 1, // A sample is a fixed number of calls, whatever this says.
  isSingle: true,
  subjects: [
    subject('pg', PostgresServer, (port, defer) => {
      const pool = createPgPool(postgresUrl(port))
      defer(() => pool.end())
      return withPg(pool)
    }),
    subject('postgres.js 3', PostgresServer, postgresJs(postgres)),
    subject('postgres.js 4', PostgresServer, postgresJs(postgres4 as never)),
    subject('mysql2 on MariaDB', MysqlServer, (port, defer) => {
      const pool = createPool(`mysql://root@127.0.0.1:${port}/test`)
      defer(() => pool.end())
      return withMysql2(pool)
    }),
    subject('mongodb', MongodbServer, (port, defer) => {
      const client = new MongoClient(`mongodb://127.0.0.1:${port}/test?directConnection=true`)
      defer(() => client.close())
      return withMongodb(client.db())
    }),
    subject('ioredis', RedisServer, (port, defer) => withIoredis(redisAt(port, defer))),
  ],
} satisfies Samples
