// The error with which a release aborts the signal has no stack trace, because capturing one slows down every `hold`.
import { expect, it } from 'vitest'
import { LeaseLostError } from '../../src/index.js'
import { createClientFixture } from './fixture.js'

const STACK_FRAME = /\n\s+at /

it('the reason of a released signal has its key, token and message, but no stack trace', async () => {
  const signal = await createClientFixture()
    .client()
    .hold('k', (lease) => lease.signal)

  expect(signal.reason).toBeInstanceOf(LeaseLostError)
  expect(signal.reason).toMatchObject({ key: 'k', token: 1, reason: 'released' })
  expect(signal.reason.stack).toBe(`LeaseLostError: ${signal.reason.message}`)
})

it('errors that are created after a release, even by an abort listener, have stack traces', async () => {
  const lease = await createClientFixture().client().acquire('k')
  let errorOfListener: Error | undefined
  lease.signal.addEventListener('abort', () => {
    errorOfListener = new Error()
  })

  await lease.release()

  expect(errorOfListener?.stack).toMatch(STACK_FRAME)
  expect(await lease.renew().catch((error) => error.stack)).toMatch(STACK_FRAME)
})

it('the reason of a lost lease has a stack trace', async () => {
  const { clock, client } = createClientFixture()
  const { signal } = await client().acquire('k', { ttlMs: 1_000, renew: false })

  await clock.advance(1_000)

  expect(signal.reason.stack).toMatch(STACK_FRAME)
})
