// The resources that MongoDB holds for a long-running process.
import { it } from 'vitest'
import { mongodbStore } from '../../../../src/stores/mongodb/index.js'
import { expectBoundedResources } from '../../shared/resources.js'
import { mongodbFixtureForSuite } from '../harness.js'

const h = mongodbFixtureForSuite()

it('after many keys and waits, MongoDB holds few connections, cursors and sessions', async () => {
  await expectBoundedResources({
    createStore: () => mongodbStore(h.connect()),
    async countResources() {
      const { connections, metrics, logicalSessionRecordCache } = await h.db.admin().serverStatus()
      return {
        connections: connections.current,
        cursors: metrics.cursor.open.total,
        sessions: logicalSessionRecordCache.activeSessionsCount,
      }
    },
  })
})
