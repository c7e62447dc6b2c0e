// A program can finish millions of calls within one `minHoldMs`, so each must leave little behind.
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { expect, it } from 'vitest'
import { createClientFixture } from './fixture.js'

it('a finished call keeps neither its lease nor its signal in memory during minHoldMs', async () => {
  const { clock, client, readHolder: holder } = createClientFixture()
  const leases = client()
  const call = ({ signal } = new AbortController()) =>
    leases.hold('k', { minHoldMs: 60_000, signal }, (lease) => [lease, signal].map((each) => new WeakRef(each)))
  const references = await clock.advanceUntil(call())
  await clock.advance(30_000)
  await new Promise(setImmediate)
  setFlagsFromString('--expose-gc')
  runInNewContext('gc')()
  expect(references.map((each) => each.deref() === undefined)).toEqual([true, true])
  expect(await holder('k')).toBe('process-1')
})
