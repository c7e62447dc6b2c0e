// Defines the conformance tests of the MongoDB store. Each running case borrows a collection from a pool, because
// pruning a shared collection would delete the keys of other cases.
import { beforeAll, describe } from 'vitest'
import { mongodbStore } from '../../../../src/stores/mongodb/index.js'
import { realSleep } from '../../../servers/waiting.js'
import { defineServerConformanceTests } from '../../../testing/conformance/on-server.js'
import { MAX_CONCURRENCY, type MongodbFixture } from '../harness.js'

export function defineConformanceTests(name: string, fixture: MongodbFixture): void {
  describe('mongodb', () => {
    const freeCollections = Array.from({ length: MAX_CONCURRENCY }, (_, n) => `case_${n}`)
    beforeAll(async () => {
      // Creating the collection and its index would take time from the first cases.
      for (const collection of freeCollections) await fixture.db.collection(collection).createIndex({ stamp: 1 })
    })

    defineServerConformanceTests({
      name,
      doubleTtl: ['G4-renewed-lease-has-no-age'], // Its first renewal must arrive within one TTL.
      create() {
        const collection = freeCollections.pop()
        if (collection === undefined) throw new Error('more concurrent cases than collections')

        const open = () => mongodbStore(fixture.db, { collection })
        const store = open()
        return {
          store,
          open,
          passMs: realSleep,
          ttlMs: 4_500, // Some cases wait for half of it, and a busy machine must not use up the rest.
          prune: () => store.prune({ olderThanMs: 0 }),
          close: () => freeCollections.push(collection),
        }
      },
    })
  })
}
