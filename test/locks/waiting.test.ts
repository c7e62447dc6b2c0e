// How a caller waits for a held key, and how retry policies pace its attempts. A waiter also polls about once a second,
// so a lost wake-up only delays it (guarantee G8 in docs/guarantees.md).
import { runInNewContext } from 'node:vm'
import { describe, expect, it } from 'vitest'
import {
  exponential,
  fixed,
  InvalidArgumentError,
  type LeaseStore,
  noRetry,
  type Situation,
  StoreError,
} from '../../src/index.js'
import { defaultRetry } from '../../src/locks/retry.js'
import { createClientFixture, track } from './fixture.js'

const POLL_MS = 1_000

const FIRST_ATTEMPT: Situation = {
  attempt: 1,
  elapsedMs: 0,
  holder: undefined,
  remainingMs: undefined,
  error: undefined,
  random: 0,
}

describe('a wait', () => {
  it('a waiter gets the key as soon as it is released', async () => {
    const { clock, client } = createClientFixture()
    const lease = await client().acquire('k')
    const waiter = track(client().acquire('k'))
    await clock.advance(3_210) // between two polls

    await lease.release()
    await clock.settle()

    expect(waiter.value().token).toBe(2)
    expect(clock.monoMs()).toBe(4_210) // the clock started at 1,000, and has not moved since the release
  })

  it.each([true, false])(
    "without wake-ups, a waiter gets the key within one poll after a dead holder's lease expires (fair: %s)",
    async (fair) => {
      const { clock, memory, net, client } = createClientFixture({ fair })
      await memory.acquire({ key: 'k', claim: 'dead', holder: 'dead', ttlMs: 7_300 })
      net.dropWakeUps = true

      const waiter = track(client().acquire('k', { waitMs: 60_000 }))
      await clock.advance(7_300 + POLL_MS)

      expect(waiter.state()).toBe('resolved')
    },
  )

  it('the polls for 200 keys are aligned to shared ticks, so that a store can batch them', async () => {
    const { clock, memory, net, client } = createClientFixture()
    const keys = Array.from({ length: 200 }, (_, i) => `k${i}`)
    for (const key of keys) await memory.acquire({ key, claim: 'other', holder: 'other', ttlMs: 3_600_000 })
    const leases = client()
    const waiters = []
    for (const key of keys) {
      waiters.push(leases.acquire(key, { waitMs: 10_000 }).catch(() => {}))
      await clock.advance(8.3) // staggers the waiters, so that their polls do not coincide by themselves
    }
    await clock.advance(POLL_MS)

    const callsBefore = net.callsOf('acquire').length
    await clock.advance(5_000)

    // Each waiter polls once a second, but only on the ticks of 50 ms, of which these five seconds touch 101.
    const polls = net.callsOf('acquire').slice(callsBefore)
    expect(polls.length).toBeGreaterThanOrEqual(5 * keys.length)
    expect(polls.length).toBeLessThan(5.5 * keys.length)
    expect(new Set(polls.map(({ sentMs }) => sentMs)).size).toBeLessThanOrEqual(101)
    await clock.advanceUntil(Promise.all(waiters))
  })

  it.each([true, false])('without wake-ups, a waiter gets a released key within one poll (fair: %s)', async (fair) => {
    const { clock, net, client } = createClientFixture({ fair })
    const lease = await client().acquire('k')
    net.dropWakeUps = true
    const waiter = track(client().acquire('k', { waitMs: 60_000 }))
    await clock.advance(5_000)

    await lease.release()
    await clock.advance(POLL_MS)

    expect(waiter.state()).toBe('resolved')
  })

  it('a failed watch is reported and retried until the wait ends, while the waiter keeps polling', async () => {
    const { clock, net, client, eventsOfType } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 60_000 })
    const store = {
      ...net,
      watch: () => {
        throw new Error('no more connections')
      },
    }

    const waiter = track(client({ store }).acquire('k', { waitMs: 60_000 }))
    await clock.advance(3_500)
    expect(eventsOfType('watch-failed').length).toBe(4) // at the start, and then once a second
    expect(eventsOfType('watch-failed')[0]).toMatchObject({ key: 'k', cause: { message: 'no more connections' } })

    await lease.release()
    await clock.advance(POLL_MS)
    expect(waiter.state()).toBe('resolved')

    const failuresDuringWait = eventsOfType('watch-failed').length
    await waiter.value().release()
    await clock.advance(10_000)
    expect(eventsOfType('watch-failed')).toHaveLength(failuresDuringWait)
    expect(clock.pending).toBe(0)
  })

  it('with waitMs 0, a request whose response was lost is repeated with the same claim', async () => {
    const { clock, net, client } = createClientFixture()
    net.next('acquire', { dropAfter: true })

    const acquiring = track(client().acquire('k', { waitMs: 0 }))
    await clock.advance(2_000) // the default call timeout

    expect(acquiring.value().token).toBe(1)
    const [firstCall, secondCall, thirdCall] = net.callsOf('acquire')
    expect(secondCall?.request.claim).toBe(firstCall?.request.claim)
    expect(thirdCall).toBeUndefined()
  })

  // Some stores briefly refuse a key after they have created its record, with `because: 'new'`.
  it('even with waitMs 0, a caller waits out a new record, and the TTL counts from the granted request', async () => {
    const { clock, net, client } = createClientFixture()
    let createdAtMs = Number.NaN
    const store: LeaseStore = {
      ...net,
      async acquire(request, call) {
        if (Number.isNaN(createdAtMs)) createdAtMs = clock.monoMs()
        const staysNewForMs = createdAtMs + 1_000 - clock.monoMs()
        if (staysNewForMs <= 0) return net.acquire(request, call)
        return { is: 'held', because: 'new', holder: '', token: 0, remainingMs: staysNewForMs }
      },
    }

    const acquiring = track(client({ store }).acquire('k', { waitMs: 0, ttlMs: 1_000 }))
    await clock.advance(1_000)
    expect(acquiring.value().remainingMs).toBe(900) // the whole TTL minus the margin

    await clock.advance(10_000) // the lease is renewed in time
    expect(acquiring.value().held).toBe(true)
    await acquiring.value().release()
  })

  it('an attempt stops waiting for a record that stays new, and sends nothing after an abort', async () => {
    const { clock, net, client } = createClientFixture({ fair: false })
    let requestCount = 0
    const store: LeaseStore = {
      ...net,
      async acquire() {
        requestCount++
        return { is: 'held', because: 'new', holder: '', token: 0, remainingMs: 1_000 }
      },
    }

    const refusedCall = track(client({ store }).acquire('k', { waitMs: 0 }))
    await clock.advance(60_000)
    expect(refusedCall.error()).toMatchObject({ code: 'LEASE_HELD' })
    expect(requestCount).toBe(5) // an attempt pauses and repeats its request at most four times

    const controller = new AbortController()
    const abortedCall = track(client({ store }).acquire('k', { signal: controller.signal }))
    await clock.settle()
    controller.abort(new Error('enough'))
    await clock.advance(60_000)
    expect(abortedCall.error()).toMatchObject({ message: 'enough' })
    expect(requestCount).toBe(6) // only the request before the abort was added
    expect(net.callsOf('withdraw')).toEqual([])
  })

  it("a wait that times out during its first attempt still gets that attempt's grant", async () => {
    const { clock, net, client } = createClientFixture()
    net.next('acquire', { delayAfterMs: 1_000 })

    const waiter = track(client().acquire('k', { waitMs: 100 }))
    await clock.advance(999)
    expect(waiter.state()).toBe('waiting')

    await clock.advance(1)
    expect(waiter.value().held).toBe(true)
  })

  it('a wait that times out fails with STORE_ERROR or LEASE_HELD, depending on its last attempt', async () => {
    for (const lastResult of ['outage', 'held']) {
      const { clock, memory, net, client } = createClientFixture()
      await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 600_000 })
      // The first three requests get the opposite result from all later ones.
      const outage = { dropBefore: 'error' as const }
      net.next('acquire', ...(lastResult === 'outage' ? [{}, {}, {}] : [outage, outage, outage]))
      net.always('acquire', lastResult === 'outage' ? outage : {})

      const waiter = track(client().acquire('k', { waitMs: 10_000 }))
      await clock.advance(10_000)

      expect(waiter.error()).toMatchObject({ code: lastResult === 'outage' ? 'STORE_ERROR' : 'LEASE_HELD' })
    }
  })

  it('a waiter backs off while the store fails', async () => {
    const { clock, net, client } = createClientFixture()
    net.always('acquire', { dropBefore: 'error' })
    net.dropWakeUps = true

    const waiter = track(client().acquire('k', { waitMs: 60_000 }))
    await clock.advance(60_000)

    expect(waiter.error()).toMatchObject({ code: 'STORE_ERROR' })
    expect(net.callsOf('acquire').length).toBeLessThan(70) // after a few quick retries, one every 1 to 2 s
  })

  it('an error other than StoreError ends the wait without a retry', async () => {
    const { clock, net, client } = createClientFixture()
    const invalidKeyError = new InvalidArgumentError('key', 'k', 'is not a name on this store')
    net.always('acquire', { fail: invalidKeyError })

    const waiter = track(client().acquire('k'))
    await clock.settle()

    expect(waiter.error()).toBe(invalidKeyError)
    expect(net.callsOf('acquire')).toHaveLength(1)
  })

  it.each(['at the start', 'in the middle'])('a permanent error %s of an endless wait ends the wait', async (when) => {
    const { clock, memory, net, client } = createClientFixture({ fair: false })
    const permanentError = new StoreError('the right to update is missing', { outcome: 'none', permanent: true })
    await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 600_000 })
    if (when === 'in the middle') net.next('acquire', {}, {})
    net.always('acquire', { fail: permanentError })

    const waiter = track(client().acquire('k', { waitMs: Number.POSITIVE_INFINITY }))
    await clock.advance(5_000)

    expect(waiter.error()).toBe(permanentError)
    expect(net.callsOf('acquire').length).toBeLessThanOrEqual(3) // up to two refusals, and then the error
  })

  it('a wait continues through temporary errors, and gets the key', async () => {
    const { clock, net, client } = createClientFixture()
    net.next('acquire', ...Array.from({ length: 5 }, () => ({ fail: new StoreError('busy', { outcome: 'none' }) })))

    const waiter = track(client().acquire('k', { waitMs: Number.POSITIVE_INFINITY }))
    await clock.advance(10_000)

    expect(waiter.state()).toBe('resolved')
  })
})

// `fair: false` and `dropWakeUps` remove the requests that a policy does not control: the polls that keep a waiter in
// the store's queue, and the requests after wake-ups.
describe('a retry policy', () => {
  it('a retry policy receives the attempt number, the elapsed time, and the holder or the error', async () => {
    const { clock, memory, net, client } = createClientFixture({ fair: false })
    await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 5_000 })
    net.dropWakeUps = true
    net.next('acquire', {}, { dropBefore: 'error' })
    const situations: Situation[] = []
    const retry = (situation: Situation) => {
      situations.push(situation)
      return situations.length < 3 ? 400 : null
    }

    const waiter = track(client().acquire('k', { retry, waitMs: 60_000 }))
    await clock.advance(60_000)

    const random = expect.any(Number)
    const error = expect.objectContaining({ code: 'STORE_ERROR', outcome: 'none' })
    expect(situations).toEqual([
      { attempt: 1, elapsedMs: 0, holder: 'other', remainingMs: 5_000, error: undefined, random },
      { attempt: 2, elapsedMs: 400, holder: undefined, remainingMs: undefined, error, random },
      { attempt: 3, elapsedMs: 800, holder: 'other', remainingMs: 4_200, error: undefined, random },
    ])
    expect(waiter.error()).toMatchObject({ code: 'LEASE_HELD', waitedMs: 800 })
  })

  it("a retry policy's delay is cut short when the holder's lease expires", async () => {
    const { clock, memory, net, client } = createClientFixture({ fair: false })
    await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 500 })
    net.dropWakeUps = true

    const waiter = track(client().acquire('k', { retry: () => 3_600_000, waitMs: 60_000 }))
    await clock.advance(501)

    expect(waiter.state()).toBe('resolved')
  })

  it("a waiter with a long retry delay keeps its position in the store's queue", async () => {
    const { clock, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 60_000 })
    const slowWaiter = track(client().acquire('k', { waitMs: 120_000, retry: () => 60_000 }))
    await clock.advance(100)
    const laterWaiter = track(client().acquire('k', { waitMs: 120_000 }))
    await clock.advance(10_000)

    await lease.release()
    await clock.settle()

    expect(slowWaiter.state()).toBe('resolved')
    expect(laterWaiter.state()).toBe('waiting')
  })

  it.each([
    ['noRetry', noRetry, 1],
    ['fixed with maxAttempts', fixed({ delayMs: 10, maxAttempts: 4 }), 4],
    ['exponential with maxAttempts', exponential({ minMs: 1, maxMs: 9, maxAttempts: 5 }), 5],
  ] as const)('%s makes exactly its number of attempts, even in an endless wait', async (_, retry, attempts) => {
    const { clock, memory, net, client } = createClientFixture({ fair: false })
    net.dropWakeUps = true
    await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 600_000 })

    const waiter = track(client().acquire('k', { retry, waitMs: Number.POSITIVE_INFINITY }))
    await clock.advance(10_000)

    expect(waiter.error()).toMatchObject({ code: 'LEASE_HELD' })
    expect(net.callsOf('acquire')).toHaveLength(attempts)
  })

  it("wake-ups change neither a retry policy's intervals nor its number of attempts", async () => {
    const { clock, memory, net, client } = createClientFixture({ fair: false })
    await memory.acquire({ key: 'k', claim: 'c0', holder: 'other', ttlMs: 600_000 })
    const startMs = clock.monoMs()
    const attempts: [attempt: number, elapsedMs: number][] = []
    const retry = ({ attempt }: Situation) => {
      attempts.push([attempt, clock.monoMs() - startMs])
      return attempt < 4 ? 500 : null
    }
    const waiter = track(client().acquire('k', { retry, waitMs: Number.POSITIVE_INFINITY }))

    for (let i = 1; i <= 10; i++) {
      await clock.advance(130)
      // The key is freed and taken again before the waiter's request, so the wake-up is useless.
      void memory.revoke('k', { force: true })
      void memory.acquire({ key: 'k', claim: `c${i}`, holder: 'other', ttlMs: 600_000 })
    }
    await clock.advance(10_000)

    expect(waiter.error()).toMatchObject({ code: 'LEASE_HELD', waitedMs: 1_500 })
    expect(attempts).toEqual([0, 500, 1_000, 1_500].map((ms, i) => [i + 1, ms]))
    expect(net.callsOf('acquire').length).toBeGreaterThan(10) // the wake-ups did cause requests
  })

  it('an acquire with noRetry fails immediately if another caller of the client holds the key', async () => {
    const { clock, client } = createClientFixture()
    const leases = client({ holder: 'me' })
    await leases.acquire('k')

    const waiter = track(leases.acquire('k', { retry: noRetry }))
    await clock.settle()

    expect(waiter.error()).toMatchObject({ code: 'LEASE_HELD', holder: 'me', waitedMs: 0 })
  })

  it('an acquire with noRetry gets a key that another caller of the client is releasing', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k')

    void lease.release()
    const waiter = track(leases.acquire('k', { retry: noRetry }))
    await clock.settle()

    expect(waiter.value().held).toBe(true)
  })

  it("a retry policy's attempts and delays also apply behind another caller of the same client", async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k')
    const attempts: [attempt: number, elapsedMs: number][] = []
    const retry = ({ attempt, elapsedMs }: Situation) => {
      attempts.push([attempt, elapsedMs])
      return attempt < 3 ? 500 : null
    }

    const refusedWaiter = track(leases.acquire('k', { retry }))
    await clock.advance(1_000)
    expect(refusedWaiter.error()).toMatchObject({ code: 'LEASE_HELD', waitedMs: 1_000 })
    expect(attempts).toEqual([0, 500, 1_000].map((ms, i) => [i + 1, ms]))

    // A release between two attempts passes the key on immediately.
    const grantedWaiter = track(leases.acquire('k', { retry: fixed({ delayMs: 500, maxAttempts: 3 }) }))
    await clock.advance(700)
    await lease.release()
    await clock.settle()
    expect(grantedWaiter.state()).toBe('resolved')
  })

  it("polls that keep a waiter in the store's queue do not count as attempts", async () => {
    const { clock, client } = createClientFixture()
    const lease = await client().acquire('k')

    const waiter = track(client().acquire('k', { retry: fixed({ delayMs: 5_000, maxAttempts: 3 }), waitMs: 30_000 }))
    await clock.advance(8_000) // a poll every second, but only two attempts
    expect(waiter.state()).toBe('waiting')

    await lease.release()
    await clock.settle()
    expect(waiter.state()).toBe('resolved')
  })

  it.each([Number.NaN, -1, undefined, '5', {}])(
    'a retry policy that returns %s fails the wait as an invalid option, and the claim is withdrawn',
    async (invalidDelay) => {
      const { clock, memory, client } = createClientFixture()
      await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 600_000 })

      const waiter = track(client().acquire('k', { retry: () => invalidDelay as number }))
      await clock.settle()

      expect(waiter.error()).toBeInstanceOf(InvalidArgumentError)
      expect(waiter.error()).toMatchObject({ option: 'retry', value: invalidDelay })
      expect((await memory.inspect('k'))?.waiters).toEqual([])
      expect(clock.keepsAlive).toBe(false)
    },
  )

  it('a retry policy that throws ends the wait with its error', async () => {
    const { clock, memory, client } = createClientFixture()
    await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 600_000 })
    const policyError = new Error('mine')
    const retry = () => {
      throw policyError
    }

    const waiter = track(client().acquire('k', { retry }))
    await clock.settle()

    expect(waiter.error()).toBe(policyError)
  })
})

describe('the built-in retry policies', () => {
  it('fixed returns the same delay until maxAttempts, which is unlimited by default', () => {
    const retry = fixed({ delayMs: 200, maxAttempts: 3 })

    expect([1, 2, 3, 4].map((attempt) => retry({ ...FIRST_ATTEMPT, attempt }))).toEqual([200, 200, null, null])
    expect(fixed({ delayMs: 0 })({ ...FIRST_ATTEMPT, attempt: 1e9 })).toBe(0)
  })

  it('exponential doubles its delay up to maxMs, shortens it by the jitter, and stops at maxAttempts', () => {
    const retry = exponential({ minMs: 50, maxMs: 1_000, jitter: 0.5 })
    const delayAfter = (attempt: number, random: number) => retry({ ...FIRST_ATTEMPT, attempt, random })

    expect([1, 2, 3, 5, 6, 60, 1_000_000].map((attempt) => delayAfter(attempt, 0))).toEqual([
      50, 100, 200, 800, 1_000, 1_000, 1_000,
    ])
    expect(delayAfter(2, 0.5)).toBe(75) // 100 * (1 - jitter * random)
    expect(exponential({ minMs: 50, maxMs: 50, jitter: 0 })({ ...FIRST_ATTEMPT, random: 0.9 })).toBe(50)
    expect(exponential({ minMs: 1, maxMs: 1, maxAttempts: 1 })(FIRST_ATTEMPT)).toBeNull()
  })

  it('the default policy retries quickly at first on a held key, and more slowly while the store fails', () => {
    const error = Object.assign(new Error('down')) as never

    expect([1, 2, 9].map((attempt) => defaultRetry({ ...FIRST_ATTEMPT, attempt }))).toEqual([25, 50, 1_000])
    expect([1, 2, 9].map((attempt) => defaultRetry({ ...FIRST_ATTEMPT, attempt, error }))).toEqual([50, 100, 2_000])
  })

  it.each([
    ['delayMs', () => fixed({ delayMs: Number.NaN })],
    ['delayMs', () => fixed({ delayMs: -1 })],
    ['delayMs', () => fixed({ delayMs: Number.POSITIVE_INFINITY })],
    ['options', () => fixed(200 as never)],
    ['maxAttempts', () => fixed({ delayMs: 1, maxAttempts: 0 })],
    ['maxAttempts', () => fixed({ delayMs: 1, maxAttempts: 1.5 })],
    ['maxAttempts', () => fixed({ delayMs: 1, maxAttempts: null as never })],
    ['minMs', () => exponential({ minMs: '5' as never, maxMs: 10 })],
    ['maxMs', () => exponential({ minMs: 5 } as never)],
    ['maxMs', () => exponential({ minMs: 5, maxMs: 4 })],
    ['jitter', () => exponential({ minMs: 5, maxMs: 9, jitter: 1.1 })],
    ['jitter', () => exponential({ minMs: 5, maxMs: 9, jitter: Number.NaN })],
  ])('creating a retry policy with invalid %s throws an error that names the option', (option, createPolicy) => {
    let thrown: unknown
    try {
      createPolicy()
    } catch (error) {
      thrown = error
    }

    expect(thrown).toBeInstanceOf(InvalidArgumentError)
    expect(thrown).toMatchObject({ option })
  })
})

// An unhandled rejection needs no assertion, because it fails the Vitest run.
it.each([
  ['an async retry policy', () => Promise.reject(new Error('broken'))],
  ['an async retry policy from another realm', runInNewContext('async () => { throw new Error("broken") }')],
])('%s that throws is reported as an invalid option, without an unhandled rejection', async (_, retry) => {
  const { clock, client, eventsOfType } = createClientFixture()
  const holdingClient = client()
  await holdingClient.acquire('k')

  // The policy is called for a waiter of the holder's own client, for another client's waiter, and for a failed run.
  const waiters = [holdingClient, client()].map((leases) => track(leases.acquire('k', { retry })))
  holdingClient.schedule('job', 1_000, { retryFailed: retry }, () => Promise.reject(new Error('failed')))
  await clock.advance(1_500)

  expect(waiters.map((waiter) => waiter.error())).toMatchObject([{ option: 'retry' }, { option: 'retry' }])
  expect(eventsOfType('callback-failed')).toMatchObject([{ cause: { option: 'retryFailed' } }])
})
