// A long-running process must not leak connections, cursors or sessions on the MongoDB server.
import { it } from 'vitest'
import { mongodbStore } from '../../../../src/stores/mongodb/index.js'
import { expectBoundedResources } from '../../shared/resources.js'
import { mongodbFixtureForSuite } from '../harness.js'

const fixture = mongodbFixtureForSuite()

it('after many keys and waits, MongoDB holds few connections, cursors and sessions', async () => {
  await expectBoundedResources({
    createStore: () => mongodbStore(fixture.connect()),
    async countResources() {
      const { connections, metrics, logicalSessionRecordCache } = await fixture.db.admin().serverStatus()
      return {
        connections: connections.current,
        cursors: metrics.cursor.open.total,
        sessions: logicalSessionRecordCache.activeSessionsCount,
      }
    },
  })
})
