// @module-tag soak/topologies
// Runs the shared tests of leases, fences and idempotency records on a three-member replica set.
import { describe } from 'vitest'
import { SOAK } from '../../runner/soak.js'
import { MongodbServer } from '../../servers/mongodb.js'
import { casesWithoutExpiry } from '../../testing/conformance/on-server.js'
import { defineFenceTests } from './fence/cases.js'
import { mongodbFixtureForSuite } from './harness.js'
import { defineRecordsTests } from './idempotency/cases.js'
import { defineConformanceTests } from './leases/conformance.js'

// The first member stays the primary even if the machine stalls: members with priority 0 cannot be elected, and the
// long election timeout keeps the primary from stepping down.
const fixture = mongodbFixtureForSuite(() =>
  MongodbServer.startReplicaSet([{}, { priority: 0 }, { priority: 0 }], { electionTimeoutMs: 60_000 }),
)

// Only the soak run includes the cases that wait for a lease to expire. Expiry depends on the primary's clock alone,
// so leases/conformance.test.ts covers it on one member.
defineConformanceTests('MongoDB, three members', fixture, SOAK ? undefined : casesWithoutExpiry)
describe('fenced transactions', () => defineFenceTests(fixture))
defineRecordsTests(fixture)
