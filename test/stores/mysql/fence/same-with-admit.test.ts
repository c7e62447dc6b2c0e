// @module-tag soak/random
// Random correct programs must behave the same with and without `admit`, on MySQL and MariaDB.
import mysql2 from 'mysql2/promise'
import { beforeAll } from 'vitest'
import { mysqlFence } from '../../../../src/stores/mysql/index.js'
import { requireOldClient } from '../../older-clients.js'
import { defineDifferentialTests } from '../../shared/sql/differential/compare.js'
import { mysql2Client } from '../../shared/sql/differential/drivers.js'
import { ormOpeners } from '../../shared/sql/differential/orms.js'
import { CREATE_ENTRIES_SQL } from '../../shared/sql/differential/sql.js'
import { MysqlFixture } from '../harness.js'

const fixture = MysqlFixture.forSuite()
const fence = mysqlFence()
const url = (): string => `mysql://root@127.0.0.1:${fixture.server.port}/test`

beforeAll(async () => {
  await fixture.sharedPool.query(CREATE_ENTRIES_SQL.mysql)
  await fence.install(fixture.sharedPool)
})

const openDriver = (driver: typeof mysql2, options = {}) =>
  mysql2Client(driver.createPool({ uri: url(), connectionLimit: 1, ...options }))

defineDifferentialTests('mysql', fence, {
  mysql2: () => openDriver(mysql2),
  'mysql2 with pipelining': () => openDriver(mysql2, { pipelining: 8 }),
  async 'the oldest mysql2'() {
    const client = await openDriver(requireOldClient('mysql2/promise.js'))
    // This release hangs by itself on a value that it cannot bind.
    return { ...client, kinds: client.kinds.filter((kind) => kind !== 'missing' && kind !== 'instance') }
  },
  ...ormOpeners('mysql', url),
})
