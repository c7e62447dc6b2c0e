// One of the processes of the `schedules` benchmark. It registers a daily cron schedule for each tenant, and records
// how late each run starts.
import { createLeases } from 'holdfast'
import { postgresStore } from 'holdfast/postgres'
import pg from 'pg'
import { serve } from '../../test/cache/remote.js'
import { heapBytes } from '../harness/heap.js'
import { schedulesAt } from '../measure/schedules.js'

const pool = new pg.Pool({ connectionString: process.argv[2], max: 10, idleTimeoutMillis: 0 })
const leases = createLeases({ store: postgresStore(pool) })
const runs: [tenant: number, lateMs: number][] = []
let queries = 0
// The server ends each response with this message.
pool.on('connect', ({ connection }) => connection.on('readyForQuery', () => queries++))

const functions = {
  add(tenants: number, dueAtMs: number): void {
    const schedules = schedulesAt(dueAtMs)
    for (let tenant = 0; tenant < tenants; tenant++) {
      leases.schedule(`digest:${tenant}`, schedules[tenant % schedules.length] ?? '', ({ scheduledFor }) => {
        runs.push([tenant, Date.now() - scheduledFor.getTime()])
      })
    }
  },
  heapBytes,
  queries: () => queries,
  runCount: () => runs.length,
  runs: () => runs,
}

export type Scheduler = typeof functions
serve(functions)
