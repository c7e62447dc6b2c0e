// @module-tag alone
// @module-tag soak/topologies
// How many leases one process can renew on MongoDB. That depends on free CPU time, so this file runs alone.
import { describe, expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { mongodbStore } from '../../../../src/stores/mongodb/index.js'
import { SOAK } from '../../../runner/soak.js'
import { MongodbServer } from '../../../servers/mongodb.js'
import { realSleep } from '../../../servers/waiting.js'
import { mongodbFixtureForSuite } from '../harness.js'

describe.runIf(SOAK)('on three members', () => {
  const fixture = mongodbFixtureForSuite(() => MongodbServer.startReplicaSet([{}, { priority: 0 }, { priority: 0 }]))

  it('one process renews 1,000 leases with the default TTL, and loses none', async () => {
    const leases = createLeases({ store: mongodbStore(fixture.connect()) })
    fixture.defer(() => leases.close())
    const acquired = await Promise.all(
      Array.from({ length: 1_000 }, (_, n) => leases.acquire(`k${n}`, { waitMs: 60_000 })),
    )

    await realSleep(50_000) // longer than the TTL, so every lease needs renewals

    expect(acquired.filter((lease) => !lease.held)).toHaveLength(0)
    await Promise.all(acquired.map((lease) => lease.release()))
  })
})
