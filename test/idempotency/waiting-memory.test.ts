// A server lets many repeated requests wait during its life, so a finished wait must leave nothing behind.
import { expect, it } from 'vitest'
import { collectGarbage } from '../http/garbage.js'
import { createOnceFixture, createPendingWork } from './fixture.js'

it('a call that has waited for another run does not keep its signal in memory', async () => {
  const { clock, run } = createOnceFixture()
  const payment = createPendingWork<string>()
  const repeat = async ({ signal } = new AbortController()) => {
    await run(payment.work, { signal, waitMs: 1_000 })
    return new WeakRef(signal)
  }
  clock.setTimer(100, () => payment.end('paid'))
  const [, reference] = await clock.advanceUntil(Promise.all([run(payment.work), repeat()]))
  await collectGarbage()
  expect(reference.deref()).toBeUndefined()
  expect(await run(() => 'paid twice')).toBe('paid') // keeps the store alive during the collection
})
