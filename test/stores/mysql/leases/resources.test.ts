// A long-running process must not accumulate connections or prepared statements on the server.
import type { RowDataPacket } from 'mysql2/promise'
import { it } from 'vitest'
import { expectBoundedResources } from '../../shared/resources.js'
import { MysqlFixture } from '../harness.js'

const fixture = MysqlFixture.forSuite()

async function readGlobalStatus(name: string): Promise<number> {
  const [[row]] = await fixture.sharedPool.query<RowDataPacket[]>('SHOW GLOBAL STATUS LIKE ?', [name])
  return Number(row?.Value)
}

it('after many keys and waits, MySQL holds few connections and prepared statements', async () => {
  await expectBoundedResources({
    // Each connection prepares its own copy of a statement, so the size of the pools decides the total.
    createStore: () => fixture.createStore({}, fixture.createPool({ connectionLimit: 1 })),
    countResources: async () => ({
      connections: await readGlobalStatus('Threads_connected'),
      preparedStatements: await readGlobalStatus('Prepared_stmt_count'),
    }),
  })
})
