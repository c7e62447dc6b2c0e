// Runs the known pitfalls of Redis locks on real servers: Holdfast passes each, with ioredis and node-redis, and a
// naive lock fails each.
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest'
import { RedisCluster } from '../../../servers/redis.js'
import { getClientKind } from '../clients.js'
import { acquireCases } from './acquire-cases.js'
import { CaseFixture, createHoldfastLibrary, type LockLibrary } from './case-fixture.js'
import { holdCases } from './hold-cases.js'
import { naiveLibrary } from './naive.js'
import { clusterCases, serverCases } from './server-cases.js'

vi.setConfig({ maxConcurrency: 8 })

const makers = ['ioredis 6', 'node-redis 6'].map((name) => createHoldfastLibrary(getClientKind(name)))

describe('on one server', () => {
  for (const one of [...acquireCases, ...holdCases, ...serverCases]) {
    it.concurrent.each(makers)(`${one.title}: $name`, (maker) => CaseFixture.runCase(one, maker))

    it.concurrent(`a naive lock fails: ${one.title}`, async ({ expect }) => {
      await expect(CaseFixture.runCase(one, naiveLibrary)).rejects.toThrow(one.naiveError)
    })
  }
})

describe('in a Cluster', () => {
  let cluster: RedisCluster
  beforeAll(async () => {
    cluster = await RedisCluster.start()
  })
  afterAll(() => cluster?.stop())

  const play = async (one: (typeof clusterCases)[number], maker: LockLibrary) => {
    const client = await maker.connectCluster(cluster)
    try {
      await one.run(client)
    } finally {
      await client.close()
    }
  }

  for (const one of clusterCases) {
    it.each(makers)(`${one.title}: $name`, (maker) => play(one, maker))

    it(`a naive lock fails: ${one.title}`, async () => {
      await expect(play(one, naiveLibrary)).rejects.toThrow(one.naiveError)
    })
  }
})
