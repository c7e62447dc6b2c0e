// Measures what a fence adds to an uncontended write of one row. The baseline checks the token by hand, with one upsert
// in the same transaction or, on Redis, in the same script. The "added ms" table compares each write with the same
// write without any check.
import type { Comparison, Defer, RateSubject, Rates } from '../harness/benchmark.js'
import {
  BY_HAND,
  GRANT_STEPS,
  grantSequence,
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

function createComparisons<Method extends string>(
  store: string,
  open: (defer: Defer) => Promise<Writes<Method>>,
  methods: readonly NoInfer<Method>[],
): Comparison[] {
  return Object.entries(GRANT_STEPS).map(([title, step]) => {
    const createSubject = (method: keyof Writes<Method>): RateSubject => ({
      name: `${store}, ${method}`,
      async open(defer) {
        const write = (await open(defer))[method]
        const grantForCall = grantSequence(`${method}:${title}`, step)
        return (_, n) => write(grantForCall(n))
      },
    })
    const addedTo = createSubject(UNFENCED)
    return {
      columns: [{ title, inFlight: 1 }],
      baseline: createSubject(BY_HAND),
      subjects: [...methods.map(createSubject), addedTo],
      addedTo,
    }
  })
}

export default {
  title: 'A fenced write without contention',
  seconds: 0.32,
  comparisons: [
    ...createComparisons('Postgres', (defer) => postgresPool(defer).then(withPg), ['admit', 'transaction']),
    ...createComparisons('MariaDB', (defer) => mysqlPool(defer).then(withMysql2), ['admit', 'transaction']),
    ...createComparisons('MongoDB', (defer) => mongodbDb(defer).then(withMongodb), ['admit', 'transaction']),
    ...createComparisons('Redis', (defer) => localRedis(defer).then(withIoredis), ['set']),
  ],
} satisfies Rates
