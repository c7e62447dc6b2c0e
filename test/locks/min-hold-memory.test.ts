// @module-tag isolated
// A program can finish millions of calls within one `minHoldMs`, so a finished call must retain little memory.
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { expect, it } from 'vitest'
import { createClientFixture } from './fixture.js'

it('a finished call keeps neither its lease nor its signal in memory during minHoldMs', async () => {
  const { clock, client, readHolder } = createClientFixture()
  const leases = client()
  // The signal is created in this function, so that the test itself has no strong reference to it.
  const holdWithNewSignal = ({ signal } = new AbortController()) =>
    leases.hold('k', { minHoldMs: 60_000, signal }, (lease) => ({
      lease: new WeakRef(lease),
      signal: new WeakRef(signal),
    }))
  const weakRefs = await clock.advanceUntil(holdWithNewSignal())
  await clock.advance(30_000)

  // A WeakRef keeps its target alive until the current turn of the event loop ends.
  await new Promise(setImmediate)
  setFlagsFromString('--expose-gc')
  runInNewContext('gc')()

  expect(weakRefs.lease.deref()).toBeUndefined()
  expect(weakRefs.signal.deref()).toBeUndefined()
  expect(await readHolder('k')).toBe('process-1')
})
