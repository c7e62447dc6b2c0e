// The resources that MySQL holds for a long-running process.
import type { RowDataPacket } from 'mysql2/promise'
import { it } from 'vitest'
import { expectBoundedResources } from '../../shared/resources.js'
import { MysqlFixture } from '../harness.js'

const bench = MysqlFixture.forSuite()

async function status(name: string): Promise<number> {
  const [[row]] = await bench.sharedPool.query<RowDataPacket[]>('SHOW GLOBAL STATUS LIKE ?', [name])
  return Number(row?.Value)
}

it('after many keys and waits, MySQL holds few connections and prepared statements', async () => {
  await expectBoundedResources({
    // Each connection prepares its own copy of a statement, so the size of the pools decides the total.
    createStore: () => bench.createStore({}, bench.createPool({ connectionLimit: 1 })),
    countResources: async () => ({
      connections: await status('Threads_connected'),
      preparedStatements: await status('Prepared_stmt_count'),
    }),
  })
})
