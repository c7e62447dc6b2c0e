// Shared by the tests with several primaries: a cluster, and pools on its two nodes.
import type { Pool, PoolOptions, RowDataPacket } from 'mysql2/promise'
import { afterAll, beforeAll, onTestFinished } from 'vitest'
import { MysqlCluster } from '../../servers/mysql-cluster.js'

export type NodeIndex = 0 | 1

export const queryRows = async (db: Pick<Pool, 'query'>, sql: string, values?: unknown[]): Promise<RowDataPacket[]> =>
  (await db.query<RowDataPacket[]>(sql, values))[0]

/** A cluster for the tests of one `describe`. */
export class ClusterFixture {
  readonly cluster = new MysqlCluster()

  static forSuite(): ClusterFixture {
    const bench = new ClusterFixture()
    beforeAll(() => bench.cluster.start())
    afterAll(() => bench.cluster.stop())
    return bench
  }

  /** A pool that is closed after the test. */
  createPool(node: NodeIndex, options?: PoolOptions): Pool {
    const pool = this.cluster.nodes[node].pool(options)
    onTestFinished(() => pool.end())
    return pool
  }

  url(node: NodeIndex): string {
    return `mysql://root@127.0.0.1:${this.cluster.nodes[node].port}/test`
  }

  /** Runs statements on the first node, and waits until both have applied them. */
  async runAndReplicate(...statements: string[]): Promise<void> {
    const pool = this.cluster.nodes[0].pool()
    for (const sql of statements) await pool.query(sql)
    await pool.end()
    await this.cluster.waitForReplication()
  }
}
