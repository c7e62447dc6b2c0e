// Runs the conformance suite. Each case has a collection for itself, since pruning is for all keys.
import { beforeAll, describe } from 'vitest'
import { mongodbStore } from '../../../../src/stores/mongodb/index.js'
import type { ConformanceCase } from '../../../../src/testing/index.js'
import { realSleep } from '../../../servers/waiting.js'
import { defineServerConformanceTests } from '../../../testing/conformance/on-server.js'
import { extendedConformance } from '../../../testing/conformance/renewed-ttl.js'
import { MAX_CONCURRENCY, type MongodbFixture } from '../harness.js'

export function defineConformanceTests(
  name: string,
  h: MongodbFixture,
  cases: readonly ConformanceCase[] = extendedConformance,
): void {
  describe('mongodb', () => {
    const collections = Array.from({ length: MAX_CONCURRENCY }, (_, n) => `case_${n}`)
    beforeAll(async () => {
      // Creating the collection and its index would take time from the first cases.
      for (const collection of collections) await h.db.collection(collection).createIndex({ stamp: 1 })
    })
    defineServerConformanceTests({
      name,
      cases,
      doubleTtl: ['G4-renewed-lease-has-no-age'], // Its first renewal must arrive within one ttl.
      create() {
        const collection = collections.pop()
        if (collection === undefined) throw new Error('more cases side by side than collections')
        const open = () => mongodbStore(h.db, { collection })
        const store = open()
        return {
          store,
          open,
          passMs: realSleep,
          ttlMs: 4_500, // Some cases wait for half of it, and a busy machine must not use up the rest.
          prune: () => store.prune({ olderThanMs: 0 }),
          close: () => collections.push(collection),
        }
      },
    })
  })
}
