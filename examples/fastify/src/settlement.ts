import { setTimeout } from 'node:timers/promises'
import { eq } from 'drizzle-orm'
import type { FastifyBaseLogger } from 'fastify'
import { db, fence, leases } from './database.js'
import { payments } from './schema.js'

/** One process at a time settles the open payments. */
export function startSettlement(log: FastifyBaseLogger) {
  leases.elect('settlement', async ({ grant, signal }) => {
    log.info('this process settles the payments')
    while (!signal.aborted) {
      await db.transaction(async (tx) => {
        await fence.admit(tx, grant) // refuses a leader that froze and was replaced
        await tx.update(payments).set({ settled: true }).where(eq(payments.settled, false))
      })
      await setTimeout(1_000)
    }
  })
}
