// Waiting and retry policies. A lost wake-up only costs time (G8).
import { runInNewContext } from 'node:vm'
import { describe, expect, it } from 'vitest'
import { defaultRetry } from '../../src/client/retry.js'
import {
  exponential,
  fixed,
  InvalidArgumentError,
  type LeaseStore,
  noRetry,
  type Situation,
  StoreError,
} from '../../src/index.js'
import { createClientFixture, track } from './fixture.js'

const SOON: Situation = {
  attempt: 1,
  elapsedMs: 0,
  holder: undefined,
  remainingMs: undefined,
  error: undefined,
  random: 0,
}

describe('a wait', () => {
  it('a wait ends as soon as the key is released', async () => {
    const { clock, client } = createClientFixture()
    const lease = await client().acquire('k')
    const waiting = track(client().acquire('k'))
    await clock.advance(3_210)
    await lease.release()
    await clock.settle()
    expect(waiting.value().token).toBe(2)
    expect(clock.monoMs()).toBe(4_210)
  })

  it.each([true, false])(
    'without wake-ups, a wait ends within the remaining ttl and one poll (fair: %s)',
    async (fair) => {
      const { clock, memory, net, client } = createClientFixture({ fair })
      await memory.acquire({ key: 'k', claim: 'dead', holder: 'dead', ttlMs: 7_300 })
      net.dropWakeUps = true
      const waiting = track(client().acquire('k', { waitMs: 60_000 }))
      await clock.advance(7_300 + 1_000)
      expect(waiting.state()).toBe('resolved')
    },
  )

  it('waits for many keys poll on shared ticks', async () => {
    const { clock, memory, net, client } = createClientFixture()
    const keys = Array.from({ length: 200 }, (_, i) => `k${i}`)
    for (const key of keys) await memory.acquire({ key, claim: 'other', holder: 'other', ttlMs: 3_600_000 })
    const leases = client()
    const waiting = []
    for (const key of keys) {
      waiting.push(leases.acquire(key, { waitMs: 10_000 }).catch(() => {}))
      await clock.advance(8.3)
    }
    await clock.advance(1_000)
    const before = net.callsOf('acquire').length
    await clock.advance(5_000)
    const asked = net.callsOf('acquire').slice(before)
    expect(asked.length).toBeGreaterThanOrEqual(5 * keys.length)
    expect(asked.length).toBeLessThan(5.5 * keys.length)
    expect(new Set(asked.map(({ sentMs }) => sentMs)).size).toBeLessThanOrEqual(101)
    await clock.advanceUntil(Promise.all(waiting))
  })

  it.each([true, false])('without wake-ups, a wait ends within one poll after the release (fair: %s)', async (fair) => {
    const { clock, net, client } = createClientFixture({ fair })
    const lease = await client().acquire('k')
    net.dropWakeUps = true
    const waiting = track(client().acquire('k', { waitMs: 60_000 }))
    await clock.advance(5_000)
    await lease.release()
    await clock.advance(1_000)
    expect(waiting.state()).toBe('resolved')
  })

  it('a failed watch is reported and reopened while the waiter keeps polling', async () => {
    const { clock, net, client, eventsOfType: eventsOf } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 60_000 })
    const store = {
      ...net,
      watch: () => {
        throw new Error('no more connections')
      },
    }
    const waiting = track(client({ store }).acquire('k', { waitMs: 60_000 }))
    await clock.advance(3_500)
    expect(eventsOf('watch-failed').length).toBe(4)
    expect(eventsOf('watch-failed')[0]).toMatchObject({ key: 'k', cause: { message: 'no more connections' } })
    await lease.release()
    await clock.advance(1_000)
    expect(waiting.state()).toBe('resolved')
    const failures = eventsOf('watch-failed').length
    await waiting.value().release()
    await clock.advance(10_000)
    expect(eventsOf('watch-failed')).toHaveLength(failures)
    expect(clock.pending).toBe(0)
  })

  it('waitMs 0 makes one attempt, and repeats a request whose reply was lost with the same claim', async () => {
    const { clock, net, client } = createClientFixture()
    net.next('acquire', { dropAfter: true })
    const lease = track(client().acquire('k', { waitMs: 0 }))
    await clock.advance(2_000)
    expect(lease.value().token).toBe(1)
    const [one, two, three] = net.callsOf('acquire')
    expect([two?.request.claim, three]).toEqual([one?.request.claim, undefined])
  })

  it('waitMs 0 waits for a new record, and the ttl counts from the granted request', async () => {
    const { clock, net, client } = createClientFixture()
    let createdMs = Number.NaN
    const store: LeaseStore = {
      ...net,
      async acquire(request, call) {
        if (Number.isNaN(createdMs)) createdMs = clock.monoMs()
        const leftMs = createdMs + 1_000 - clock.monoMs()
        if (leftMs <= 0) return net.acquire(request, call)
        return { is: 'held', because: 'new', holder: '', token: 0, remainingMs: leftMs }
      },
    }
    const lease = track(client({ store }).acquire('k', { waitMs: 0, ttlMs: 1_000 }))
    await clock.advance(1_000)
    expect(lease.value().remainingMs).toBe(900)
    await clock.advance(10_000) // it is renewed in time
    expect(lease.value().held).toBe(true)
    await lease.value().release()
  })

  it('an attempt stops waiting for a record that stays new, and sends nothing after an abort', async () => {
    const { clock, net, client } = createClientFixture({ fair: false })
    let asked = 0
    const store: LeaseStore = {
      ...net,
      async acquire() {
        asked++
        return { is: 'held', because: 'new', holder: '', token: 0, remainingMs: 1_000 }
      },
    }
    const refused = track(client({ store }).acquire('k', { waitMs: 0 }))
    await clock.advance(60_000)
    expect(refused.error()).toMatchObject({ code: 'LEASE_HELD' })
    expect(asked).toBe(5)
    const controller = new AbortController()
    const aborted = track(client({ store }).acquire('k', { signal: controller.signal }))
    await clock.settle()
    controller.abort(new Error('enough'))
    await clock.advance(60_000)
    expect(aborted.error()).toMatchObject({ message: 'enough' })
    expect(asked).toBe(6)
    expect(net.callsOf('withdraw')).toEqual([])
  })

  it("a wait that times out during its first attempt ends with that attempt's answer", async () => {
    const { clock, net, client } = createClientFixture()
    net.next('acquire', { delayAfterMs: 1_000 })
    const waiting = track(client().acquire('k', { waitMs: 100 }))
    await clock.advance(999)
    expect(waiting.state()).toBe('waiting')
    await clock.advance(1)
    expect(waiting.value().held).toBe(true)
  })

  it('a wait ends with the last answer, whether that is an outage or a refusal', async () => {
    for (const last of ['outage', 'held']) {
      const { clock, memory, net, client } = createClientFixture()
      await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 600_000 })
      const outage = { dropBefore: 'error' as const }
      net.next('acquire', ...(last === 'outage' ? [{}, {}, {}] : [outage, outage, outage]))
      net.always('acquire', last === 'outage' ? outage : {})
      const waiting = track(client().acquire('k', { waitMs: 10_000 }))
      await clock.advance(10_000)
      expect(waiting.error()).toMatchObject({ code: last === 'outage' ? 'STORE_ERROR' : 'LEASE_HELD' })
    }
  })

  it('a waiter backs off while the store fails', async () => {
    const { clock, net, client } = createClientFixture()
    net.always('acquire', { dropBefore: 'error' })
    net.dropWakeUps = true
    const waiting = track(client().acquire('k', { waitMs: 60_000 }))
    await clock.advance(60_000)
    expect(waiting.error()).toMatchObject({ code: 'STORE_ERROR' })
    expect(net.callsOf('acquire').length).toBeLessThan(70)
  })

  it('an error other than StoreError ends the wait at once', async () => {
    const { clock, net, client } = createClientFixture()
    const mine = new InvalidArgumentError('key', 'k', 'is not a name on this store')
    net.always('acquire', { fail: mine })
    const waiting = track(client().acquire('k'))
    await clock.settle()
    expect(waiting.error()).toBe(mine)
    expect(net.callsOf('acquire')).toHaveLength(1)
  })

  it.each(['from the start', 'in the middle'])('a permanent error ends the wait at once, %s', async (when) => {
    const { clock, memory, net, client } = createClientFixture({ fair: false })
    const missing = new StoreError('the right to update is missing', { outcome: 'none', permanent: true })
    await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 600_000 })
    if (when === 'in the middle') net.next('acquire', {}, {})
    net.always('acquire', { fail: missing })
    const waiting = track(client().acquire('k', { waitMs: Number.POSITIVE_INFINITY }))
    await clock.advance(5_000)
    expect(waiting.error()).toBe(missing)
    expect(net.callsOf('acquire').length).toBeLessThanOrEqual(3)
  })

  it('a wait continues through temporary errors', async () => {
    const { clock, net, client } = createClientFixture()
    net.next('acquire', ...Array.from({ length: 5 }, () => ({ fail: new StoreError('busy', { outcome: 'none' }) })))
    const waiting = track(client().acquire('k', { waitMs: Number.POSITIVE_INFINITY }))
    await clock.advance(10_000)
    expect(waiting.state()).toBe('resolved')
  })
})

it('a wake-up that comes with a token, as some stores send it, is a wake-up like any other', async () => {
  const { clock, memory, net, client } = createClientFixture()
  const other = await client().acquire('k')
  const watch = async function* (...args: Parameters<NonNullable<typeof memory.watch>>) {
    for await (const _ of memory.watch?.(...args) ?? []) yield { token: 1_000_000 }
  }
  const store = { ...net, capabilities: { ...net.capabilities, tellsTurns: true }, watch }
  const waiting = track(client({ store }).acquire('k'))
  await clock.settle()
  const before = net.callsOf('acquire').length
  await other.release()
  await clock.settle()
  expect(waiting.value().token).toBe(other.token + 1)
  expect(net.callsOf('acquire')).toHaveLength(before + 1)
})

describe('a retry policy', () => {
  it('a policy receives the attempt, the elapsed time, and the holder or the error', async () => {
    const { clock, memory, net, client } = createClientFixture({ fair: false })
    await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 5_000 })
    net.dropWakeUps = true
    net.next('acquire', {}, { dropBefore: 'error' })
    const seen: Situation[] = []
    const retry = (situation: Situation) => {
      seen.push(situation)
      return seen.length < 3 ? 400 : null
    }
    const waiting = track(client().acquire('k', { retry, waitMs: 60_000 }))
    await clock.advance(60_000)
    const random = expect.any(Number)
    const error = expect.objectContaining({ code: 'STORE_ERROR', outcome: 'none' })
    expect(seen).toEqual([
      { attempt: 1, elapsedMs: 0, holder: 'other', remainingMs: 5_000, error: undefined, random },
      { attempt: 2, elapsedMs: 400, holder: undefined, remainingMs: undefined, error, random },
      { attempt: 3, elapsedMs: 800, holder: 'other', remainingMs: 4_200, error: undefined, random },
    ])
    expect(waiting.error()).toMatchObject({ code: 'LEASE_HELD', waitedMs: 800 })
  })

  it("a policy's delay is cut short when the holder's lease expires", async () => {
    const { clock, memory, net, client } = createClientFixture({ fair: false })
    await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 500 })
    net.dropWakeUps = true
    const waiting = track(client().acquire('k', { retry: () => 3_600_000, waitMs: 60_000 }))
    await clock.advance(501)
    expect(waiting.state()).toBe('resolved')
  })

  it("a slow policy does not lose its place in the store's queue", async () => {
    const { clock, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 60_000 })
    const patient = track(client().acquire('k', { waitMs: 120_000, retry: () => 60_000 }))
    await clock.advance(100)
    const later = track(client().acquire('k', { waitMs: 120_000 }))
    await clock.advance(10_000)
    await lease.release()
    await clock.settle()
    expect([patient.state(), later.state()]).toEqual(['resolved', 'waiting'])
  })

  it.each([
    ['noRetry', noRetry, 1],
    ['fixed with maxAttempts', fixed({ delayMs: 10, maxAttempts: 4 }), 4],
    ['exponential with maxAttempts', exponential({ minMs: 1, maxMs: 9, maxAttempts: 5 }), 5],
  ] as const)('%s asks as often as it says', async (_, retry, attempts) => {
    const { clock, memory, net, client } = createClientFixture({ fair: false })
    net.dropWakeUps = true
    await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 600_000 })
    const waiting = track(client().acquire('k', { retry, waitMs: Number.POSITIVE_INFINITY }))
    await clock.advance(10_000)
    expect(waiting.error()).toMatchObject({ code: 'LEASE_HELD' })
    expect(net.callsOf('acquire')).toHaveLength(attempts)
  })

  it("wake-ups change neither a policy's intervals nor its number of attempts", async () => {
    const { clock, memory, net, client } = createClientFixture({ fair: false })
    await memory.acquire({ key: 'k', claim: 'c0', holder: 'other', ttlMs: 600_000 })
    const startMs = clock.monoMs()
    const seen: [number, number][] = []
    const retry = ({ attempt }: Situation) => {
      seen.push([attempt, clock.monoMs() - startMs])
      return attempt < 4 ? 500 : null
    }
    const waiting = track(client().acquire('k', { retry, waitMs: Number.POSITIVE_INFINITY }))
    for (let i = 1; i <= 10; i++) {
      await clock.advance(130)
      // The key is freed and taken again before the waiter asks, so the wake-up is useless.
      void memory.revoke('k', { force: true })
      void memory.acquire({ key: 'k', claim: `c${i}`, holder: 'other', ttlMs: 600_000 })
    }
    await clock.advance(10_000)
    expect(waiting.error()).toMatchObject({ code: 'LEASE_HELD', waitedMs: 1_500 })
    expect(seen).toEqual([0, 500, 1_000, 1_500].map((ms, i) => [i + 1, ms]))
    expect(net.callsOf('acquire').length).toBeGreaterThan(10)
  })

  it('noRetry is refused at once if another caller of the client holds the key', async () => {
    const { clock, client } = createClientFixture()
    const leases = client({ holder: 'me' })
    await leases.acquire('k')
    const waiting = track(leases.acquire('k', { retry: noRetry }))
    await clock.settle()
    expect(waiting.error()).toMatchObject({ code: 'LEASE_HELD', holder: 'me', waitedMs: 0 })
  })

  it('noRetry gets a key that another caller of the client is releasing', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k')
    void lease.release()
    const waiting = track(leases.acquire('k', { retry: noRetry }))
    await clock.settle()
    expect(waiting.value().held).toBe(true)
  })

  it("a policy's attempts and delays also apply in the local queue", async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k')
    const seen: [number, number][] = []
    const retry = ({ attempt, elapsedMs }: Situation) => {
      seen.push([attempt, elapsedMs])
      return attempt < 3 ? 500 : null
    }
    const refused = track(leases.acquire('k', { retry }))
    await clock.advance(1_000)
    expect(refused.error()).toMatchObject({ code: 'LEASE_HELD', waitedMs: 1_000 })
    expect(seen).toEqual([0, 500, 1_000].map((ms, i) => [i + 1, ms]))
    const granted = track(leases.acquire('k', { retry: fixed({ delayMs: 500, maxAttempts: 3 }) }))
    await clock.advance(700)
    await lease.release()
    await clock.settle()
    expect(granted.state()).toBe('resolved')
  })

  it("polls that keep a place in the store's queue do not count as attempts", async () => {
    const { clock, client } = createClientFixture()
    const lease = await client().acquire('k')
    const waiting = track(client().acquire('k', { retry: fixed({ delayMs: 5_000, maxAttempts: 3 }), waitMs: 30_000 }))
    await clock.advance(8_000)
    expect(waiting.state()).toBe('waiting')
    await lease.release()
    await clock.settle()
    expect(waiting.state()).toBe('resolved')
  })

  it.each([Number.NaN, -1, undefined, '5', {}])(
    'a policy that returns %s is refused, and its claim is withdrawn',
    async (bad) => {
      const { clock, memory, client } = createClientFixture()
      await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 600_000 })
      const waiting = track(client().acquire('k', { retry: () => bad as number }))
      await clock.settle()
      expect(waiting.error()).toBeInstanceOf(InvalidArgumentError)
      expect(waiting.error()).toMatchObject({ option: 'retry', value: bad })
      expect((await memory.inspect('k'))?.waiters).toEqual([])
      expect(clock.keepsAlive).toBe(false)
    },
  )

  it('a policy that throws ends the wait with its error', async () => {
    const { clock, memory, client } = createClientFixture()
    await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 600_000 })
    const mine = new Error('mine')
    const retry = () => {
      throw mine
    }
    const waiting = track(client().acquire('k', { retry }))
    await clock.settle()
    expect(waiting.error()).toBe(mine)
  })
})

describe('the policies by themselves', () => {
  it('fixed keeps its pace', () => {
    const retry = fixed({ delayMs: 200, maxAttempts: 3 })
    expect([1, 2, 3, 4].map((attempt) => retry({ ...SOON, attempt }))).toEqual([200, 200, null, null])
    expect(fixed({ delayMs: 0 })({ ...SOON, attempt: 1e9 })).toBe(0)
  })

  it('exponential doubles up to its greatest delay, and takes off up to its jitter', () => {
    const retry = exponential({ minMs: 50, maxMs: 1_000, jitter: 0.5 })
    const at = (attempt: number, random: number) => retry({ ...SOON, attempt, random })
    expect([1, 2, 3, 5, 6, 60, 1_000_000].map((attempt) => at(attempt, 0))).toEqual([
      50, 100, 200, 800, 1_000, 1_000, 1_000,
    ])
    expect(at(2, 0.5)).toBe(75)
    expect(exponential({ minMs: 50, maxMs: 50, jitter: 0 })({ ...SOON, random: 0.9 })).toBe(50)
    expect(exponential({ minMs: 1, maxMs: 1, maxAttempts: 1 })(SOON)).toBeNull()
  })

  it('the default policy starts quickly on a taken key, and is slower while the store fails', () => {
    const error = Object.assign(new Error('down')) as never
    expect([1, 2, 9].map((attempt) => defaultRetry({ ...SOON, attempt }))).toEqual([25, 50, 1_000])
    expect([1, 2, 9].map((attempt) => defaultRetry({ ...SOON, attempt, error }))).toEqual([50, 100, 2_000])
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
  ])('creating a policy with a bad %s throws', (option, make) => {
    let thrown: unknown
    try {
      make()
    } catch (error) {
      thrown = error
    }
    expect(thrown).toBeInstanceOf(InvalidArgumentError)
    expect(thrown).toMatchObject({ option })
  })
})

// Vitest fails the run at an unhandled rejection.
it.each([
  ['an async policy', () => Promise.reject(new Error('broken'))],
  ['an async policy of another realm', runInNewContext('async () => { throw new Error("broken") }')],
])('%s that throws is an invalid option, and no unhandled rejection', async (_, retry) => {
  const { clock, client, eventsOfType: eventsOf } = createClientFixture()
  const holder = client()
  await holder.acquire('k')
  const calls = [holder, client()].map((leases) => track(leases.acquire('k', { retry })))
  holder.schedule('job', 1_000, { retryFailed: retry }, () => Promise.reject(new Error('failed')))
  await clock.advance(1_500)
  expect(calls.map((call) => call.error())).toMatchObject([{ option: 'retry' }, { option: 'retry' }])
  expect(eventsOf('callback-failed')).toMatchObject([{ cause: { option: 'retryFailed' } }])
})
