// A timeout on a connection that has failed names that failure first.
import { expect, it } from 'vitest'
import { explainTimeout } from '../../../../src/core/store-call.js'
import type { LeaseStore } from '../../../../src/index.js'
import { toStoreError } from '../../../../src/stores/redis/driver/failure.js'
import { lastErrorAdvice } from '../../../../src/stores/redis/driver/reconnect-advice.js'
import { createClientFixture } from '../../../client/fixture.js'

const advice = lastErrorAdvice('WRONGPASS')

it("Holdfast's own timeout begins with the connection's error", async () => {
  const { client, clock, memory } = createClientFixture()
  const acquire: LeaseStore['acquire'] = (_, call) => {
    explainTimeout(call, () => advice.afterSilence)
    return new Promise(() => {})
  }
  const leases = client({ store: { ...memory, acquire } })

  await expect(clock.advanceUntil(leases.tryAcquire('report'))).rejects.toThrow(
    /^the connection failed \(WRONGPASS\), and the store did not respond to an acquire within 2000 ms/,
  )
})

it("the client's command timeout begins with the connection's error", () => {
  const error = toStoreError(new Error('Command timed out'), 'an acquire', false, advice)
  expect(error.message).toMatch(/^the connection failed \(WRONGPASS\), and Redis did not respond to an acquire/)
})
