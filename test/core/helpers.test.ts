// The small helpers that all features share: backoff, sleep, single flight and socket errors.
import { getEventListeners } from 'node:events'
import { expect, it } from 'vitest'
import { backoffMs } from '../../src/core/backoff.js'
import { singleFlight } from '../../src/core/single-flight.js'
import { sleep } from '../../src/core/sleep.js'
import { wasNeverSent } from '../../src/core/socket-errors.js'
import { VirtualClock } from '../../src/testing/index.js'

it('a backoff doubles up to its limit, and jitter only shortens it', () => {
  const range = { minMs: 10, maxMs: 50 }
  expect([1, 2, 3, 4, 5_000].map((attempt) => backoffMs(attempt, range))).toEqual([10, 20, 40, 50, 50])
  expect(backoffMs(2, range, 1)).toBe(10)
  expect(backoffMs(5_000, { minMs: 0, maxMs: 50 })).toBe(0)
})

it('a sleep ends at its time or its abort, and leaves no timer or listener', async () => {
  const [clock, controller] = [new VirtualClock(), new AbortController()]
  const { signal } = controller
  await clock.advanceUntil(sleep(clock, 100, { signal }))
  expect(getEventListeners(signal, 'abort')).toEqual([])
  const aborted = sleep(clock, 100, { signal, keepAlive: false })
  expect(clock.keepsAlive).toBe(false)
  controller.abort()
  await Promise.all([aborted, sleep(clock, 100, { signal })])
  expect(clock.pending).toBe(0)
})

it('concurrent calls share a single flight, and a later call runs again, also after a failure', async () => {
  let runs = 0
  const run = singleFlight(async () => (++runs === 1 ? Promise.reject(new Error('first')) : runs))
  expect((await Promise.allSettled([run(), run()])).map(({ status }) => status)).toEqual(['rejected', 'rejected'])
  expect(await Promise.all([run(), run()])).toEqual([2, 2])
})

const failed = (code: string, syscall?: string) => Object.assign(new Error(code), { code, syscall })

it.each([
  [failed('ECONNREFUSED', 'connect'), true],
  [new Error('fetch failed', { cause: failed('ENOTFOUND', 'getaddrinfo') }), true],
  [new AggregateError([failed('ECONNREFUSED', 'connect'), failed('ENETUNREACH', 'connect')]), true],
  [failed('CERT_HAS_EXPIRED'), true],
  [failed('EHOSTUNREACH', 'read'), false],
  [failed('EPIPE', 'write'), false],
  [new AggregateError([failed('ECONNREFUSED', 'connect'), failed('ECONNRESET', 'read')]), false],
  [undefined, false],
])('%s proves that a request was never sent: %s', (error, expected) => {
  expect(wasNeverSent(error)).toBe(expected)
})
