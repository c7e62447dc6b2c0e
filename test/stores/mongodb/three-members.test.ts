// @module-tag soak/topologies
// @module-tag soak-only
// Runs the shared tests of leases, fences and idempotency records on a three-member replica set.
import { describe } from 'vitest'
import { MongodbServer } from '../../servers/mongodb.js'
import { defineFenceTests } from './fence/cases.js'
import { mongodbFixtureForSuite } from './harness.js'
import { defineRecordsTests } from './idempotency/cases.js'
import { defineConformanceTests } from './leases/conformance.js'

// The first member stays the primary even if the machine stalls: members with priority 0 cannot be elected, and the
// long election timeout keeps the primary from stepping down.
const fixture = mongodbFixtureForSuite(() =>
  MongodbServer.startReplicaSet([{}, { priority: 0 }, { priority: 0 }], { electionTimeoutMs: 60_000 }),
)

defineConformanceTests('MongoDB, three members', fixture)
describe('fenced transactions', () => defineFenceTests(fixture))
defineRecordsTests(fixture)
