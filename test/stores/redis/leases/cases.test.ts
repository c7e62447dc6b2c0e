// @module-tag soak/mutants
// Runs the known pitfalls of Redis locks on real servers. Holdfast must pass each case, with ioredis and node-redis. A
// naive lock must fail it, which proves that the case really provokes its pitfall.
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest'
import { RedisCluster } from '../../../servers/redis.js'
import { getClientKind } from '../clients.js'
import { acquireCases } from './acquire-cases.js'
import { CaseFixture, type ClusterCase, createHoldfastLibrary, type LockLibrary } from './case-fixture.js'
import { holdCases } from './hold-cases.js'
import { naiveLibrary } from './naive.js'
import { clusterCases, serverCases } from './server-cases.js'

vi.setConfig({ maxConcurrency: 8 })

const holdfastLibraries = ['ioredis 6', 'node-redis 6'].map((name) => createHoldfastLibrary(getClientKind(name)))

describe('on one server', () => {
  for (const testCase of [...acquireCases, ...holdCases, ...serverCases]) {
    it.concurrent.each(holdfastLibraries)(`${testCase.title}: $name`, (library) =>
      CaseFixture.runCase(testCase, library),
    )

    it.concurrent(`a naive lock fails: ${testCase.title}`, { tags: 'soak-only' }, async ({ expect }) => {
      await expect(CaseFixture.runCase(testCase, naiveLibrary)).rejects.toThrow(testCase.naiveError)
    })
  }
})

describe('in a Cluster', () => {
  let cluster: RedisCluster
  beforeAll(async () => {
    cluster = await RedisCluster.start()
  })
  afterAll(() => cluster?.stop())

  const runClusterCase = async (testCase: ClusterCase, library: LockLibrary) => {
    const client = await library.connectCluster(cluster)
    try {
      await testCase.run(client)
    } finally {
      await client.close()
    }
  }

  for (const testCase of clusterCases) {
    it.each(holdfastLibraries)(`${testCase.title}: $name`, (library) => runClusterCase(testCase, library))

    it(`a naive lock fails: ${testCase.title}`, { tags: 'soak-only' }, async () => {
      await expect(runClusterCase(testCase, naiveLibrary)).rejects.toThrow(testCase.naiveError)
    })
  }
})
