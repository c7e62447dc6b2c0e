import { setTimeout } from 'node:timers/promises'
import { eq } from 'drizzle-orm'
import { drizzle } from 'drizzle-orm/node-postgres'
import type { FastifyBaseLogger } from 'fastify'
import { fence, leases, pool } from './database.js'
import { payments } from './schema.js'

/** One process at a time settles the open payments. */
export function startSettlement(log: FastifyBaseLogger) {
  leases.elect('settlement', async ({ grant, signal }) => {
    log.info('this process settles the payments')
    while (!signal.aborted) {
      // The fence rejects a leader that froze and was replaced.
      await fence.transaction(pool, grant, (tx) =>
        drizzle(tx).update(payments).set({ settled: true }).where(eq(payments.settled, false)),
      )
      await setTimeout(1_000)
    }
  })
}
