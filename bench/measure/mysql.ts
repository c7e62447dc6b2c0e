// The MariaDB server of a benchmark, which waits for the disk at each commit, and pools for it.
import type { Pool } from 'mysql2/promise'
import { MysqlServer } from '../../test/servers/mysql.js'
import type { Defer } from '../harness/benchmark.js'

const DURABLE = ['--innodb-flush-log-at-trx-commit=1', '--innodb-log-file-size=256M', '--innodb-buffer-pool-size=256M']

let shared: Promise<MysqlServer> | undefined

export const startMysql = (): Promise<MysqlServer> => MysqlServer.start({ args: DURABLE })

/** A pool of 10 connections. The default server is started once, and ends with this process. */
export async function mysqlPool(defer: Defer, server?: MysqlServer): Promise<Pool> {
  if (server === undefined) {
    shared ??= startMysql()
    return mysqlPool(defer, await shared)
  }
  const pool = server.pool({ connectionLimit: 10 })
  defer(() => pool.end())
  return pool
}
