// How many leases one process can renew on MongoDB. That depends on free processors, so this file runs alone.
import { describe, expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { mongodbStore } from '../../../../src/stores/mongodb/index.js'
import { SOAK } from '../../../runner/soak.js'
import { MongodbServer } from '../../../servers/mongodb.js'
import { realSleep } from '../../../servers/waiting.js'
import { mongodbFixtureForSuite } from '../harness.js'

describe.runIf(SOAK)('on three members', () => {
  const h = mongodbFixtureForSuite(() => MongodbServer.startReplicaSet([{}, { priority: 0 }, { priority: 0 }]))

  it('one process keeps 1,000 leases with the default ttl', async () => {
    const leases = createLeases({ store: mongodbStore(h.connect()), onEvent() {} })
    h.defer(() => leases.close())
    const held = await Promise.all(Array.from({ length: 1_000 }, (_, n) => leases.acquire(`k${n}`, { waitMs: 60_000 })))
    await realSleep(50_000)
    expect(held.filter((lease) => !lease.held)).toHaveLength(0)
    await Promise.all(held.map((lease) => lease.release()))
  })
})
