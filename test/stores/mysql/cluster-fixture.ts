// Shared by the multi-primary tests: a cluster, and pools on its two nodes.
import type { Pool, PoolOptions, RowDataPacket } from 'mysql2/promise'
import { afterAll, beforeAll, onTestFinished } from 'vitest'
import { MysqlCluster } from '../../servers/mysql-cluster.js'

export type NodeIndex = 0 | 1

export const queryRows = async (db: Pick<Pool, 'query'>, sql: string, values?: unknown[]): Promise<RowDataPacket[]> =>
  (await db.query<RowDataPacket[]>(sql, values))[0]

/** A two-node cluster that the tests of one `describe` share. */
export class ClusterFixture {
  readonly cluster = new MysqlCluster()

  static forSuite(): ClusterFixture {
    const fixture = new ClusterFixture()
    beforeAll(() => fixture.cluster.start())
    afterAll(() => fixture.cluster.stop())
    return fixture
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

  /** Runs statements on the first node, and waits until both nodes have applied them. */
  async runAndReplicate(...statements: string[]): Promise<void> {
    const pool = this.cluster.nodes[0].pool()
    for (const sql of statements) await pool.query(sql)
    await pool.end()
    await this.cluster.waitForReplication()
  }
}
