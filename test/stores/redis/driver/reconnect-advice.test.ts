// @module-tag unit
// If a call times out because its connection has failed, the error message begins with the connection's error.
import { expect, it } from 'vitest'
import { explainTimeout } from '../../../../src/core/store-call.js'
import type { LeaseStore } from '../../../../src/index.js'
import { toStoreError } from '../../../../src/stores/redis/driver/failure.js'
import { lastErrorAdvice } from '../../../../src/stores/redis/driver/reconnect-advice.js'
import { createClientFixture } from '../../../locks/fixture.js'

const wrongPasswordAdvice = lastErrorAdvice('WRONGPASS')

it("after a failed connection, the message of Holdfast's own timeout begins with that failure", async () => {
  const { client, clock, memory } = createClientFixture()
  const hangingAcquire: LeaseStore['acquire'] = (_, call) => {
    explainTimeout(call, () => wrongPasswordAdvice.afterSilence)
    return new Promise(() => {})
  }
  const leases = client({ store: { ...memory, acquire: hangingAcquire } })

  await expect(clock.advanceUntil(leases.tryAcquire('report'))).rejects.toThrow(
    /^the connection failed \(WRONGPASS\), and the store did not respond to an acquire within 2000 ms/,
  )
})

it("after a failed connection, the message of the client's command timeout begins with that failure", () => {
  const mayApplyPartly = false

  const error = toStoreError(new Error('Command timed out'), 'an acquire', mayApplyPartly, wrongPasswordAdvice)

  expect(error.message).toMatch(/^the connection failed \(WRONGPASS\), and Redis did not respond to an acquire/)
})
