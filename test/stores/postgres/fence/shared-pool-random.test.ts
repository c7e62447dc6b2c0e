// Fenced and ordinary transactions share a pool, while Postgres closes connections at random.
import { sharedPoolCases } from '../../../faults/shared-pool/cases.js'
import { PostgresFixture } from '../harness.js'

const bench = PostgresFixture.forSuite()

sharedPoolCases('postgres', () => bench.server.url)
