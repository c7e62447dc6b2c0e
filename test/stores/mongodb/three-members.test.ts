// The suites of leases, fences and records on a replica set of three members.
import { describe } from 'vitest'
import { MongodbServer } from '../../servers/mongodb.js'
import { fenceCases } from './fence/cases.js'
import { useMongodb } from './harness.js'
import { recordsCases } from './idempotency/cases.js'
import { runMongodbConformance } from './leases/conformance.js'

// The first member stays the primary, even if the machine stalls.
const h = useMongodb(() =>
  MongodbServer.replicaSet([{}, { priority: 0 }, { priority: 0 }], { electionTimeoutMs: 60_000 }),
)

runMongodbConformance('MongoDB, three members', h)
describe('fenced transactions', () => fenceCases(h))
recordsCases(h)
