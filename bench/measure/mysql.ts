// Starts a MariaDB server for the benchmarks, and opens pools on it. The server flushes each commit to disk.
import type { Pool } from 'mysql2/promise'
import { MysqlServer } from '../../test/servers/mysql.js'
import type { Defer } from '../harness/benchmark.js'

const DURABLE_ARGS = [
  '--innodb-flush-log-at-trx-commit=1',
  '--innodb-log-file-size=256M',
  '--innodb-buffer-pool-size=256M',
]

let sharedServer: Promise<MysqlServer> | undefined

export const startMysql = (): Promise<MysqlServer> => MysqlServer.start({ args: DURABLE_ARGS })

/** Opens a pool of 10 connections. The default server is started once, and exits with this process. */
export async function mysqlPool(defer: Defer, server?: MysqlServer): Promise<Pool> {
  if (server === undefined) {
    sharedServer ??= startMysql()
    return mysqlPool(defer, await sharedServer)
  }
  const pool = server.pool({ connectionLimit: 10 })
  defer(() => pool.end())
  return pool
}
