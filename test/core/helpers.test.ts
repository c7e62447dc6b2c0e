// The small helpers that all features share: backoff, sleep, single flight and socket errors.
import { getEventListeners } from 'node:events'
import { expect, it } from 'vitest'
import { backoffMs } from '../../src/core/backoff.js'
import { singleFlight } from '../../src/core/single-flight.js'
import { sleep } from '../../src/core/sleep.js'
import { wasNeverSent } from '../../src/core/socket-errors.js'
import { VirtualClock } from '../../src/testing/index.js'

it('a backoff doubles up to maxMs, and jitter shortens it', () => {
  const backoff = { minMs: 10, maxMs: 50 }
  expect([1, 2, 3, 4, 5_000].map((attempt) => backoffMs(attempt, backoff))).toEqual([10, 20, 40, 50, 50])

  // With the default jitter, the highest random number halves the pause.
  expect(backoffMs(2, backoff, 1)).toBe(10)

  // 2 ** 5_000 is Infinity, and 0 * Infinity would be NaN.
  expect(backoffMs(5_000, { minMs: 0, maxMs: 50 })).toBe(0)
})

it('sleep resolves after its delay or on abort, and leaves no timer or listener', async () => {
  const clock = new VirtualClock()
  const controller = new AbortController()
  const { signal } = controller

  await clock.advanceUntil(sleep(clock, 100, { signal }))
  expect(getEventListeners(signal, 'abort')).toEqual([])

  const interruptedSleep = sleep(clock, 100, { signal, keepAlive: false })
  expect(clock.keepsAlive).toBe(false)

  // The clock stands still, so only the abort can end these two.
  controller.abort()
  await Promise.all([interruptedSleep, sleep(clock, 100, { signal })])
  expect(clock.pending).toBe(0)
})

it('concurrent calls of a singleFlight function share one run, and later calls run it again after a failure', async () => {
  let runCount = 0
  const run = singleFlight(async () => (++runCount === 1 ? Promise.reject(new Error('first')) : runCount))

  const firstResults = await Promise.allSettled([run(), run()])
  expect(firstResults.map(({ status }) => status)).toEqual(['rejected', 'rejected'])

  expect(await Promise.all([run(), run()])).toEqual([2, 2])
})

const socketError = (code: string, syscall?: string) => Object.assign(new Error(code), { code, syscall })

it.each([
  [socketError('ECONNREFUSED', 'connect'), true],
  [new Error('fetch failed', { cause: socketError('ENOTFOUND', 'getaddrinfo') }), true],
  [new AggregateError([socketError('ECONNREFUSED', 'connect'), socketError('ENETUNREACH', 'connect')]), true],
  [socketError('CERT_HAS_EXPIRED'), true],
  [socketError('EHOSTUNREACH', 'read'), false],
  [socketError('EPIPE', 'write'), false],
  [new AggregateError([socketError('ECONNREFUSED', 'connect'), socketError('ECONNRESET', 'read')]), false],
  [undefined, false],
])('wasNeverSent(%s) is %s', (error, expected) => {
  expect(wasNeverSent(error)).toBe(expected)
})
