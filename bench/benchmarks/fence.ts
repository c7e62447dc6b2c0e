// The cost of a fence when no other holder is in the way. Each call writes one row. The baseline checks the token by
// hand, with one upsert in the same transaction, or in the same script. The added milliseconds are relative to the same
// write without any check.
import type { Comparison, Defer, RateSubject, Rates } from '../harness/benchmark.js'
import {
  BY_HAND,
  grants,
  STEPS,
  UNFENCED,
  type Writes,
  withIoredis,
  withMongodb,
  withMysql2,
  withPg,
} from '../measure/fenced-writes.js'
import { mongodbDb } from '../measure/mongodb.js'
import { mysqlPool } from '../measure/mysql.js'
import { postgresPool } from '../measure/postgres.js'
import { localRedis } from '../measure/redis.js'

function comparisons<Way extends string>(
  store: string,
  open: (defer: Defer) => Promise<Writes<Way>>,
  ways: readonly NoInfer<Way>[],
): Comparison[] {
  return Object.entries(STEPS).map(([title, step]) => {
    const subject = (way: keyof Writes<Way>): RateSubject => ({
      name: `${store}, ${way}`,
      async open(defer) {
        const write = (await open(defer))[way]
        const grantOf = grants(`${way}:${title}`, step)
        return (_, n) => write(grantOf(n))
      },
    })
    const addedTo = subject(UNFENCED)
    return {
      columns: [{ title, inFlight: 1 }],
      baseline: subject(BY_HAND),
      subjects: [...ways.map(subject), addedTo],
      addedTo,
    }
  })
}

export default {
  title: 'A fenced write without contention',
  seconds: 0.32,
  comparisons: [
    ...comparisons('Postgres', (defer) => postgresPool(defer).then(withPg), ['admit', 'transaction']),
    ...comparisons('MariaDB', (defer) => mysqlPool(defer).then(withMysql2), ['admit', 'transaction']),
    ...comparisons('MongoDB', (defer) => mongodbDb(defer).then(withMongodb), ['admit', 'transaction']),
    ...comparisons('Redis', (defer) => localRedis(defer).then(withIoredis), ['set']),
  ],
} satisfies Rates
