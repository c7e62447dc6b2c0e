// Fenced and ordinary transactions share a pool, while Postgres closes connections at random.
import { sharedPoolCases } from '../../../faults/shared-pool/cases.js'
import { Bench } from '../harness.js'

const bench = Bench.here()

sharedPoolCases('postgres', () => bench.server.url)
