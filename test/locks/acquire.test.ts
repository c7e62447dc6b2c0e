// The results and errors of acquire, tryAcquire, release, hold and tryHold. A failed release never hides the work's
// outcome (G10), and a StoreError tells whether the store may have applied the request (G13).
import { describe, expect, it } from 'vitest'
import { LeaseHeldError, LeaseLostError, type LeaseStore, type Released, StoreError } from '../../src/index.js'
import { CLOCK_START_MS, createClientFixture, createGate, track, watchSignal } from './fixture.js'

describe('acquire and tryAcquire', () => {
  it('a lease has its key without the prefix, a grant with the prefix, and a higher token than the last holder', async () => {
    const { client } = createClientFixture()
    const leases = client({ prefix: 'billing/', holder: 'me' })

    const lease = await leases.acquire('invoice:42')
    // remainingMs is the default TTL of 30 s minus the margin of 3 s.
    expect(lease).toMatchObject({ key: 'invoice:42', token: 1, held: true, remainingMs: 27_000 })
    expect(lease.grant).toEqual({ key: 'billing/invoice:42', token: 1, claim: expect.any(String), holder: 'me' })
    expect(JSON.parse(JSON.stringify(lease.grant))).toEqual(lease.grant)

    expect(await lease.release()).toEqual({ is: 'released' })
    expect(lease.held).toBe(false)
    expect(lease.remainingMs).toBe(0)
    expect(lease.signal.aborted).toBe(true)
    expect(lease.signal.reason).toMatchObject({ code: 'LEASE_LOST', reason: 'released' })

    expect((await leases.acquire('invoice:42')).token).toBe(2)
  })

  it('every acquisition has a new claim', async () => {
    const { net, client } = createClientFixture()
    const leases = client()

    for (let i = 0; i < 3; i++) await (await leases.acquire('k')).release()
    await leases.acquire('other')

    const claims = net.callsOf('acquire').map(({ request }) => request.claim)
    expect(new Set(claims).size).toBe(4)
  })

  it('tryAcquire returns null after one attempt if another process holds the key', async () => {
    const { clock, net, client } = createClientFixture()
    await client().acquire('k')

    expect(await client().tryAcquire('k')).toBeNull()
    expect(net.callsOf('acquire')).toHaveLength(2) // one from each client
    expect(clock.monoMs()).toBe(CLOCK_START_MS)
  })

  it('after waitMs, acquire rejects with the holder, its remaining time and the time waited', async () => {
    const { clock, client } = createClientFixture()
    await client({ holder: 'worker-7' }).acquire('k', { ttlMs: 60_000 })

    const acquiring = track(client().acquire('k', { waitMs: 3_000 }))
    await clock.advanceUntil(() => acquiring.state() !== 'waiting')

    expect(clock.monoMs()).toBe(CLOCK_START_MS + 3_000)
    const error = acquiring.error() as LeaseHeldError
    expect(error).toBeInstanceOf(LeaseHeldError)
    expect(error).toMatchObject({ key: 'k', holder: 'worker-7', waitedMs: 3_000 })
    expect(error.remainingMs).toBeGreaterThan(50_000)
    expect(error.message).toMatch(/"k" is held by worker-7 after 3000 ms of waiting/)
  })

  it('an outage is reported as StoreError, never as a held key', async () => {
    const { clock, net, client } = createClientFixture()
    net.always('acquire', { fail: new Error('connection refused') })
    const leases = client()

    const trying = track(leases.tryAcquire('k'))
    const acquiring = track(leases.acquire('k2', { waitMs: 2_000 }))
    await clock.advanceUntil(() => acquiring.state() !== 'waiting' && trying.state() !== 'waiting')

    for (const { error } of [trying, acquiring]) {
      expect(error()).toBeInstanceOf(StoreError)
      expect(error()).toMatchObject({ code: 'STORE_ERROR', cause: { message: 'connection refused' } })
    }
  })

  it('tryAcquire rejects after two call timeouts if the store hangs', async () => {
    const { clock, net, client } = createClientFixture({ enforcesTimeouts: false })
    net.hang()

    const trying = track(client().tryAcquire('k', { callTimeoutMs: 500 }))
    await clock.advanceUntil(() => trying.state() !== 'waiting')

    expect(trying.error()).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
    // Even a single attempt immediately repeats a request whose response may have been lost.
    expect(clock.monoMs()).toBe(CLOCK_START_MS + 2 * 500)
  })

  it.each([
    ['its response is lost', { dropAfter: 'error' }, 'held'],
    ['its request is silently dropped', { dropBefore: true }, 'free'],
  ] as const)(
    'if %s, an acquire has an unknown outcome even though its retry was not applied (G13)',
    async (_, firstFault, keyState) => {
      const { clock, memory, net, client } = createClientFixture()
      // The first request comes from tryAcquire. All later requests fail before they reach the store.
      net.next('acquire', firstFault, ...Array(20).fill({ dropBefore: 'error' }))
      const trying = track(client().tryAcquire('k', { callTimeoutMs: 500 }))
      const otherAcquire = track(client().acquire('k', { waitMs: 2_000 }))
      // A successful withdrawal would free the key before the test inspects it.
      net.next('withdraw', { dropBefore: 'error' })

      await clock.advanceUntil(() => trying.state() !== 'waiting')
      expect(trying.error()).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown', cause: { outcome: 'none' } })
      expect((await memory.inspect('k'))?.state ?? 'free').toBe(keyState)

      // The other call has its own claim, which has no unanswered request.
      await clock.advanceUntil(() => otherAcquire.state() !== 'waiting')
      expect(otherAcquire.error()).toMatchObject({ code: 'STORE_ERROR', outcome: 'none' })
    },
  )

  it('after a lost response, the outcome of an acquire stays unknown for the whole wait (G13)', async () => {
    const { clock, net, client } = createClientFixture()
    net.next('acquire', { dropAfter: 'error' }, ...Array(20).fill({ dropBefore: 'error' }))

    const acquiring = track(client().acquire('k', { waitMs: 2_000 }))
    await clock.advanceUntil(() => acquiring.state() !== 'waiting')

    expect(net.callsOf('acquire').length).toBeGreaterThan(3)
    expect(acquiring.error()).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
  })

  it('a permanent error after a lost response ends the wait immediately, with an unknown outcome (G13)', async () => {
    const { clock, net, client } = createClientFixture()
    const permanentError = new StoreError('a right is missing', { outcome: 'none', permanent: true })
    net.next('acquire', { dropAfter: 'error' }, { fail: permanentError })

    const acquiring = track(client().acquire('k', { waitMs: 60_000 }))
    await clock.settle()

    expect(acquiring.error()).toMatchObject({ outcome: 'unknown', permanent: true, cause: { outcome: 'none' } })
  })

  it('a grant that arrives after the attempt has ended leaves the outcome unknown (G13)', async () => {
    const { clock, net, client } = createClientFixture({ enforcesTimeouts: false })
    // The request times out at 500 ms, its retry fails at 800 ms, and the grant is due at 900 ms.
    net.next('acquire', { delayAfterMs: 900 }, { delayBeforeMs: 300, dropBefore: 'error' })

    const trying = track(client().tryAcquire('k', { callTimeoutMs: 500 }))
    await clock.advanceUntil(() => trying.state() !== 'waiting')

    expect(trying.error()).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
  })

  it('a grant that arrives after its deadline is withdrawn, and the attempt has an unknown outcome (G13)', async () => {
    const { clock, net, client } = createClientFixture({ enforcesTimeouts: false })
    net.always('acquire', { delayAfterMs: 950 }) // the deadline is at 900 ms

    const trying = track(client().tryAcquire('k', { ttlMs: 1_000, marginMs: 100, callTimeoutMs: 2_000, renew: false }))
    await clock.advanceUntil(() => trying.state() !== 'waiting')

    expect(trying.error()).toMatchObject({
      code: 'STORE_ERROR',
      outcome: 'unknown',
      message: expect.stringContaining('too late to use it'),
    })
    expect(net.callsOf('acquire')).toHaveLength(1)
    expect(net.callsOf('withdraw')).toHaveLength(1)
  })

  it('a token that is not a safe integer is rejected, and the claim is withdrawn', async () => {
    const { clock, memory, net, client } = createClientFixture()
    const leases = client({
      store: { ...net, acquire: async (request) => ({ ...(await memory.acquire(request)), token: 2 ** 53 }) as never },
    })

    const trying = track(leases.tryAcquire('k'))
    await clock.settle()

    // The outcome is not `none`, because the store did grant the lease.
    expect(trying.error()).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
    expect(net.callsOf('withdraw')).toHaveLength(1)
    expect((await memory.inspect('k'))?.state).toBe('free')
  })

  it('changing meta after the call to acquire does not change the stored meta', async () => {
    const { memory, client } = createClientFixture()
    const meta = { job: 'nightly', parts: [1, 2] }

    const acquiring = client().acquire('k', { meta })
    meta.job = 'changed'
    await acquiring

    expect((await memory.inspect('k'))?.meta).toEqual({ job: 'nightly', parts: [1, 2] })
  })
})

describe('release', () => {
  it('repeated calls of release share one request and one result', async () => {
    const { net, client } = createClientFixture()
    const lease = await client().acquire('k')

    const results = await Promise.all([lease.release(), lease.release(), lease[Symbol.asyncDispose]()])

    expect(results[0]).toBe(results[1])
    expect(await lease.release()).toBe(results[0])
    expect(net.callsOf('release')).toHaveLength(1)
  })

  it("a release from the lease's own abort listener sends no second request", async () => {
    const { clock, net, client, readHolder } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k')
    const nestedReleases: Promise<Released>[] = []
    lease.signal.addEventListener('abort', () => void nestedReleases.push(lease.release()))

    const outerRelease = lease.release()

    expect(await nestedReleases[0]).toBe(await outerRelease)
    expect(net.callsOf('release')).toHaveLength(1)
    expect(await readHolder('k')).toBeUndefined()

    // The client still checks the clocks every 250 ms, so a later lease notices that the machine has slept.
    const watcher = watchSignal(await leases.acquire('k2', { ttlMs: 30_000 }), clock)
    clock.sleep(60_000)
    await clock.advance(250)
    expect(watcher.aborts).toBe(1)
  })

  it("a release from the lease's own abort listener causes no second handover", async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k')
    const firstWaiter = track(leases.acquire('k'))
    const secondWaiter = track(leases.acquire('k'))
    lease.signal.addEventListener('abort', () => void lease.release())

    await lease.release()
    await clock.settle()
    expect(firstWaiter.state()).toBe('resolved')
    expect(secondWaiter.state()).toBe('waiting')

    await firstWaiter.value().release()
    await clock.settle()
    expect(secondWaiter.state()).toBe('resolved')
    expect(net.callsOf('acquire')).toHaveLength(3)
  })

  it('a release that times out resolves as unknown, and the key is free after the TTL', async () => {
    const { clock, net, client, readHolder } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 10_000 })
    const callTimeoutMs = 1_250 // by default an eighth of the TTL
    net.hang()

    const releasing = track(lease.release())
    await clock.advanceUntil(() => releasing.state() !== 'waiting')
    expect(clock.monoMs()).toBeLessThanOrEqual(CLOCK_START_MS + callTimeoutMs)
    expect(releasing.value()).toMatchObject({ is: 'unknown', cause: { code: 'STORE_ERROR' } })

    await clock.advance(10_000)
    expect(await readHolder('k')).toBeUndefined()
    expect(net.callsOf('renew')).toEqual([])
  })

  it('an unconfirmed release continues in the background and frees the key before its TTL', async () => {
    const { clock, net, client, readHolder } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 60_000 })
    net.next('release', { dropBefore: 'error' })

    expect(await lease.release()).toMatchObject({ is: 'unknown' })

    await clock.advance(100)
    expect(await readHolder('k')).toBeUndefined()
  })

  it('release reports a loss if the store had already ended the lease', async () => {
    const { client, net } = createClientFixture()
    const store: LeaseStore = { ...net, release: async () => ({ is: 'lost', reason: 'taken' }) }
    const lease = await client({ store }).acquire('k')

    expect(await lease.release()).toEqual({ is: 'lost', reason: 'taken' })
  })
})

describe('hold', () => {
  it('hold runs the work under the lease, releases it and returns the value', async () => {
    const { client, readHolder } = createClientFixture()
    const leases = client()

    const value = await leases.hold('k', { ttlMs: 5_000 }, async (lease) => {
      expect(lease.held).toBe(true)
      expect(await readHolder('k')).toBe('process-1')
      return 42
    })

    expect(value).toBe(42)
    expect(await readHolder('k')).toBeUndefined()
    expect(await leases.hold('k', () => 'no options, no promise')).toBe('no options, no promise')
  })

  it("hold passes on the work's error or value, even if the release fails", async () => {
    const { clock, net, client, eventsOfType } = createClientFixture()
    const leases = client()
    const workError = new Error('mine')
    const throwSynchronously = () => {
      throw workError
    }

    await expect(leases.hold('k', () => Promise.reject(workError))).rejects.toBe(workError)
    await expect(leases.hold('k', throwSynchronously)).rejects.toBe(workError)

    net.always('release', { fail: new Error('down') })
    net.always('withdraw', { fail: new Error('down') })
    await expect(leases.hold('k', () => Promise.reject(workError))).rejects.toBe(workError)
    expect(await leases.hold('k2', () => 7)).toBe(7)
    expect(eventsOfType('release-failed')).toHaveLength(2)

    // Let the background withdrawals finish.
    net.heal()
    await clock.advance(10_000)
  })

  it.each(['returned', 'threw'])(
    'after a loss, hold rejects with a LeaseLostError whose outcome has what the work %s',
    async (ending) => {
      const workError = new RangeError('mine')
      const outcome = ending === 'returned' ? { is: 'returned', value: 42 } : { is: 'threw', error: workError }
      const { clock, client } = createClientFixture()
      const workGate = createGate()
      const holding = track(
        client().hold('k', { ttlMs: 1_000, renew: false }, async () => {
          await workGate.promise
          if (ending === 'threw') throw workError
          return 42
        }),
      )

      await clock.advance(2_000)
      expect(holding.state()).toBe('waiting') // hold waits for the work even after a loss

      workGate.open()
      await clock.settle()
      expect(holding.error()).toBeInstanceOf(LeaseLostError)
      expect(holding.error()).toMatchObject({ reason: 'deadline', key: 'k', token: 1, outcome })
    },
  )

  it("if the work throws its signal's reason, hold rejects with that error and sets no outcome", async () => {
    const { clock, client } = createClientFixture()
    let abortReason: unknown
    const holding = track(
      client().hold('k', { ttlMs: 1_000, renew: false }, async ({ signal }) => {
        await new Promise((resolve) => signal.addEventListener('abort', resolve))
        abortReason = signal.reason
        throw abortReason
      }),
    )

    await clock.advance(2_000)

    expect(holding.error()).toBe(abortReason)
    expect(holding.error()).toMatchObject({ reason: 'deadline', outcome: undefined })
  })

  it('hold rejects with a loss that only the release reveals', async () => {
    const { client, net } = createClientFixture()
    const store: LeaseStore = { ...net, release: async () => ({ is: 'lost', reason: 'taken' }) }

    await expect(client({ store }).hold('k', () => 'done')).rejects.toMatchObject({
      code: 'LEASE_LOST',
      reason: 'taken',
      outcome: { is: 'returned', value: 'done' },
    })
  })

  it('hold does not run the work if it cannot acquire the key', async () => {
    const { clock, client } = createClientFixture()
    await client().acquire('k')
    let runs = 0

    const holding = track(client().hold('k', { waitMs: 100 }, () => runs++))
    await clock.advance(200)

    expect(holding.error()).toBeInstanceOf(LeaseHeldError)
    expect(runs).toBe(0)
  })
})

describe('tryHold', () => {
  it('tryHold runs the work if the key is free, and otherwise names the holder', async () => {
    const { client } = createClientFixture()
    const leases = client()
    expect(await leases.tryHold('k', () => 42)).toEqual({ held: true, value: 42 })
    expect(await leases.tryHold('k', () => undefined)).toEqual({ held: true, value: undefined })

    await client({ holder: 'worker-7' }).acquire('k', { ttlMs: 20_000 })
    let runs = 0
    const result = await leases.tryHold('k', { ttlMs: 5_000 }, () => runs++)
    expect(result).toEqual({ held: false, by: 'worker-7', remainingMs: 20_000 })
    expect(runs).toBe(0)
  })

  it("tryHold rejects with the work's error or with the loss, as hold does", async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const workError = new Error('mine')
    await expect(leases.tryHold('k', () => Promise.reject(workError))).rejects.toBe(workError)

    const overrunningHold = leases.tryHold('k', { ttlMs: 1_000, renew: false }, () => {
      clock.block(1_000)
      return 1
    })
    await expect(overrunningHold).rejects.toMatchObject({ reason: 'deadline', outcome: { is: 'returned', value: 1 } })
  })
})
