// The advice for applications with an ORM, on MySQL and MariaDB.
import { mysqlFence, mysqlStore } from '../../../../src/stores/mysql/index.js'
import { adviceCases } from '../../shared/sql/advice.js'
import { Bench } from '../harness.js'

const bench = Bench.here()

adviceCases('mysql', {
  place: () => ({ engine: 'mysql', url: `mysql://root@127.0.0.1:${bench.server.port}/test` }),
  fence: (table) => mysqlFence({ table }),
  store: mysqlStore,
})
