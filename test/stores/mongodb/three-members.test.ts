// The suites of leases, fences and records on a replica set of three members.
import { describe } from 'vitest'
import { SOAK } from '../../runner/soak.js'
import { MongodbServer } from '../../servers/mongodb.js'
import { casesWithoutExpiry } from '../../testing/conformance/on-server.js'
import { defineFenceTests } from './fence/cases.js'
import { mongodbFixtureForSuite } from './harness.js'
import { defineRecordsTests } from './idempotency/cases.js'
import { defineConformanceTests } from './leases/conformance.js'

// The first member stays the primary, even if the machine stalls.
const h = mongodbFixtureForSuite(() =>
  MongodbServer.startReplicaSet([{}, { priority: 0 }, { priority: 0 }], { electionTimeoutMs: 60_000 }),
)

// Only the primary's clock decides an expiry, and leases/conformance.test.ts waits for those on one member.
defineConformanceTests('MongoDB, three members', h, SOAK ? undefined : casesWithoutExpiry)
describe('fenced transactions', () => defineFenceTests(h))
defineRecordsTests(h)
