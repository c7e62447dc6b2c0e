// @module-tag isolated
// A long-running server handles many repeated requests that wait for another run, so a finished wait must not leak.
import { expect, it } from 'vitest'
import { collectGarbage } from '../http/garbage.js'
import { createOnceFixture, createPendingWork } from './fixture.js'

it('a call that has waited for another run does not keep its signal in memory', async () => {
  const { clock, run } = createOnceFixture()
  const payment = createPendingWork<string>()
  // Only this function has a strong reference to the signal.
  const repeatWithSignal = async ({ signal } = new AbortController()) => {
    await run(payment.work, { signal, waitMs: 1_000 })
    return new WeakRef(signal)
  }

  clock.setTimer(100, () => payment.end('paid'))
  const [, signalRef] = await clock.advanceUntil(Promise.all([run(payment.work), repeatWithSignal()]))
  await collectGarbage()

  expect(signalRef.deref()).toBeUndefined()
  // Using the store here keeps it alive during the collection, together with anything that it leaked.
  expect(await run(() => 'paid twice')).toBe('paid')
})
