// The results of acquire, tryAcquire, hold and tryHold. A failed release never hides the work's outcome (G10, G13).
import { describe, expect, it } from 'vitest'
import { LeaseHeldError, LeaseLostError, type LeaseStore, type Released, StoreError } from '../../src/index.js'
import { createClientFixture, createGate, track, watchSignal } from './fixture.js'

describe('acquire and tryAcquire', () => {
  it('a lease has its key without the prefix, a grant with the prefix, and a higher token than the last holder', async () => {
    const { client } = createClientFixture()
    const leases = client({ prefix: 'billing/', holder: 'me' })
    const lease = await leases.acquire('invoice:42')
    expect(lease).toMatchObject({ key: 'invoice:42', token: 1, held: true, remainingMs: 27_000 })
    expect(lease.grant).toEqual({ key: 'billing/invoice:42', token: 1, claim: expect.any(String), holder: 'me' })
    expect(JSON.parse(JSON.stringify(lease.grant))).toEqual(lease.grant)
    expect(await lease.release()).toEqual({ is: 'released' })
    expect([lease.held, lease.remainingMs, lease.signal.aborted]).toEqual([false, 0, true])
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
    expect(net.callsOf('acquire')).toHaveLength(2)
    expect(clock.monoMs()).toBe(1_000)
  })

  it('acquire rejects with the holder, its remaining time and the time waited', async () => {
    const { clock, client } = createClientFixture()
    await client({ holder: 'worker-7' }).acquire('k', { ttlMs: 60_000 })
    const waiting = track(client().acquire('k', { waitMs: 3_000 }))
    await clock.advanceUntil(() => waiting.state() !== 'waiting')
    expect(clock.monoMs()).toBe(4_000)
    expect(waiting.error()).toBeInstanceOf(LeaseHeldError)
    expect(waiting.error()).toMatchObject({ key: 'k', holder: 'worker-7', waitedMs: 3_000 })
    const { remainingMs } = waiting.error() as LeaseHeldError
    expect(remainingMs).toBeGreaterThan(50_000)
    expect((waiting.error() as Error).message).toMatch(/"k" is held by worker-7 after 3000 ms of waiting/)
  })

  it('an outage is reported as StoreError, never as a taken key', async () => {
    const { clock, net, client } = createClientFixture()
    net.always('acquire', { fail: new Error('connection refused') })
    const leases = client()
    const tried = track(leases.tryAcquire('k'))
    const waited = track(leases.acquire('k2', { waitMs: 2_000 }))
    await clock.advanceUntil(() => waited.state() !== 'waiting' && tried.state() !== 'waiting')
    for (const { error } of [tried, waited]) {
      expect(error()).toBeInstanceOf(StoreError)
      expect(error()).toMatchObject({ code: 'STORE_ERROR', cause: { message: 'connection refused' } })
    }
  })

  it('a store that hangs does not hang its caller', async () => {
    const { clock, net, client } = createClientFixture({ enforcesTimeouts: false })
    net.hang()
    const tried = track(client().tryAcquire('k', { callTimeoutMs: 500 }))
    await clock.advanceUntil(() => tried.state() !== 'waiting')
    expect(tried.error()).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
    expect(clock.monoMs()).toBe(2_000) // one attempt, and once more at once for the lost reply
  })

  it.each([
    ['its reply was lost', { dropAfter: 'error' }, 'held'],
    ['the request was lost, without a word', { dropBefore: true }, 'free'],
  ] as const)('once %s, the outcome stays unknown even if a repeat was not applied (G13)', async (_, fault, state) => {
    const { clock, memory, net, client } = createClientFixture()
    net.next('acquire', fault, ...Array(20).fill({ dropBefore: 'error' }))
    const tried = track(client().tryAcquire('k', { callTimeoutMs: 500 }))
    const waited = track(client().acquire('k', { waitMs: 2_000 }))
    net.next('withdraw', { dropBefore: 'error' })
    await clock.advanceUntil(() => tried.state() !== 'waiting')
    expect(tried.error()).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown', cause: { outcome: 'none' } })
    expect((await memory.inspect('k'))?.state ?? 'free').toBe(state)
    await clock.advanceUntil(() => waited.state() !== 'waiting')
    expect(waited.error()).toMatchObject({ code: 'STORE_ERROR', outcome: 'none' }) // a new claim, without unanswered requests
  })

  it('after a lost reply the outcome stays unknown for the whole wait (G13)', async () => {
    const { clock, net, client } = createClientFixture()
    net.next('acquire', { dropAfter: 'error' }, ...Array(20).fill({ dropBefore: 'error' }))
    const waited = track(client().acquire('k', { waitMs: 2_000 }))
    await clock.advanceUntil(() => waited.state() !== 'waiting')
    expect(net.callsOf('acquire').length).toBeGreaterThan(3)
    expect(waited.error()).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
  })

  it('a permanent error after a lost reply ends the wait as permanent and unknown (G13)', async () => {
    const { clock, net, client } = createClientFixture()
    const permanent = new StoreError('a right is missing', { outcome: 'none', permanent: true })
    net.next('acquire', { dropAfter: 'error' }, { fail: permanent })
    const waited = track(client().acquire('k', { waitMs: 60_000 }))
    await clock.settle()
    expect(waited.error()).toMatchObject({ outcome: 'unknown', permanent: true, cause: { outcome: 'none' } })
  })

  it('a grant that arrives after the attempt has ended leaves the outcome unknown (G13)', async () => {
    const { clock, net, client } = createClientFixture({ enforcesTimeouts: false })
    net.next('acquire', { delayAfterMs: 900 }, { delayBeforeMs: 300, dropBefore: 'error' })
    const tried = track(client().tryAcquire('k', { callTimeoutMs: 500 }))
    await clock.advanceUntil(() => tried.state() !== 'waiting')
    expect(tried.error()).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
  })

  it('a grant that arrives after its deadline ends the attempt with an unknown outcome (G13)', async () => {
    const { clock, net, client } = createClientFixture({ enforcesTimeouts: false })
    net.always('acquire', { delayAfterMs: 950 })
    const tried = track(client().tryAcquire('k', { ttlMs: 1_000, marginMs: 100, callTimeoutMs: 2_000, renew: false }))
    await clock.advanceUntil(() => tried.state() !== 'waiting')
    expect(tried.error()).toMatchObject({
      code: 'STORE_ERROR',
      outcome: 'unknown',
      message: expect.stringContaining('too late to use it'),
    })
    expect(net.callsOf('acquire')).toHaveLength(1)
    expect(net.callsOf('withdraw')).toHaveLength(1)
  })

  it('a token that is not a safe integer is refused, and the claim is withdrawn', async () => {
    const { clock, memory, net, client } = createClientFixture()
    const leases = client({
      store: { ...net, acquire: async (request) => ({ ...(await memory.acquire(request)), token: 2 ** 53 }) as never },
    })
    const tried = track(leases.tryAcquire('k'))
    await clock.settle()
    expect(tried.error()).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' }) // it was granted
    expect(net.callsOf('withdraw')).toHaveLength(1)
    expect((await memory.inspect('k'))?.state).toBe('free')
  })

  it('the store gets meta as it was at the time of the call', async () => {
    const { memory, client } = createClientFixture()
    const meta = { job: 'nightly', parts: [1, 2] }
    const asked = client().acquire('k', { meta })
    meta.job = 'changed'
    await asked
    expect((await memory.inspect('k'))?.meta).toEqual({ job: 'nightly', parts: [1, 2] })
  })
})

describe('release', () => {
  it('repeated calls of release share one command and one result', async () => {
    const { net, client } = createClientFixture()
    const lease = await client().acquire('k')
    const answers = await Promise.all([lease.release(), lease.release(), lease[Symbol.asyncDispose]()])
    expect(answers[0]).toBe(answers[1])
    expect(await lease.release()).toBe(answers[0])
    expect(net.callsOf('release')).toHaveLength(1)
  })

  it("a release from the lease's own abort listener sends no second command", async () => {
    const { clock, net, client, readHolder: holder } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k')
    const inner: Promise<Released>[] = []
    lease.signal.addEventListener('abort', () => void inner.push(lease.release()))
    const outer = lease.release()
    expect(await inner[0]).toBe(await outer)
    expect(net.callsOf('release')).toHaveLength(1)
    expect(await holder('k')).toBeUndefined()
    // The clock checks still work for later leases.
    const seen = watchSignal(await leases.acquire('k2', { ttlMs: 30_000 }), clock)
    clock.sleep(60_000)
    await clock.advance(250)
    expect(seen.aborts).toBe(1)
  })

  it("a release from the lease's own abort listener causes no second handover", async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k')
    const [first, second] = [track(leases.acquire('k')), track(leases.acquire('k'))]
    lease.signal.addEventListener('abort', () => void lease.release())
    await lease.release()
    await clock.settle()
    expect([first.state(), second.state()]).toEqual(['resolved', 'waiting'])
    await first.value().release()
    await clock.settle()
    expect(second.state()).toBe('resolved')
    expect(net.callsOf('acquire')).toHaveLength(3)
  })

  it('a release times out without rejecting, and the ttl frees the key', async () => {
    const { clock, net, client, readHolder: holder } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 10_000 })
    net.hang()
    const released = track(lease.release())
    await clock.advanceUntil(() => released.state() !== 'waiting')
    expect(clock.monoMs()).toBeLessThanOrEqual(1_000 + 1_250)
    expect(released.value()).toMatchObject({ is: 'unknown', cause: { code: 'STORE_ERROR' } })
    await clock.advance(10_000)
    expect(await holder('k')).toBeUndefined()
    expect(net.callsOf('renew')).toEqual([])
  })

  it('an unconfirmed release continues in the background and frees the key before its ttl', async () => {
    const { clock, net, client, readHolder: holder } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 60_000 })
    net.next('release', { dropBefore: 'error' })
    expect(await lease.release()).toMatchObject({ is: 'unknown' })
    await clock.advance(100)
    expect(await holder('k')).toBeUndefined()
  })

  it('release reports a lease that the store had already ended', async () => {
    const { client, net } = createClientFixture()
    const store: LeaseStore = { ...net, release: async () => ({ is: 'lost', reason: 'taken' }) }
    const lease = await client({ store }).acquire('k')
    expect(await lease.release()).toEqual({ is: 'lost', reason: 'taken' })
  })
})

describe('hold', () => {
  it('hold runs the work under the lease, releases it and returns the value', async () => {
    const { client, readHolder: holder } = createClientFixture()
    const leases = client()
    const value = await leases.hold('k', { ttlMs: 5_000 }, async (lease) => {
      expect([lease.held, await holder('k')]).toEqual([true, 'process-1'])
      return 42
    })
    expect([value, await holder('k')]).toEqual([42, undefined])
    expect(await leases.hold('k', () => 'no options, no promise')).toBe('no options, no promise')
  })

  it("hold rejects with the work's own error, even if the release fails", async () => {
    const { clock, net, client, eventsOfType: eventsOf } = createClientFixture()
    const leases = client()
    const mine = new Error('mine')
    await expect(leases.hold('k', () => Promise.reject(mine))).rejects.toBe(mine)
    const sync = () => {
      throw mine
    }
    await expect(leases.hold('k', sync)).rejects.toBe(mine)
    net.always('release', { fail: new Error('down') })
    net.always('withdraw', { fail: new Error('down') })
    await expect(leases.hold('k', () => Promise.reject(mine))).rejects.toBe(mine)
    expect(await leases.hold('k2', () => 7)).toBe(7)
    expect(eventsOf('release-failed')).toHaveLength(2)
    net.heal()
    await clock.advance(10_000)
  })

  it.each(['returned', 'threw'])(
    'after a loss, hold rejects with a LeaseLostError whose outcome has what the work %s',
    async (how) => {
      const mine = new RangeError('mine')
      const outcome = how === 'returned' ? { is: 'returned', value: 42 } : { is: 'threw', error: mine }
      const { clock, client } = createClientFixture()
      const work = createGate()
      const held = track(
        client().hold('k', { ttlMs: 1_000, renew: false }, async () => {
          await work.promise
          if (how === 'threw') throw mine
          return 42
        }),
      )
      await clock.advance(2_000)
      expect(held.state()).toBe('waiting') // hold waits for the work even after a loss
      work.open()
      await clock.settle()
      expect(held.error()).toBeInstanceOf(LeaseLostError)
      expect(held.error()).toMatchObject({ reason: 'deadline', key: 'k', token: 1, outcome })
    },
  )

  it("if the work throws its signal's reason, hold rejects with that error and sets no outcome", async () => {
    const { clock, client } = createClientFixture()
    let reason: unknown
    const held = track(
      client().hold('k', { ttlMs: 1_000, renew: false }, async ({ signal }) => {
        await new Promise((resolve) => signal.addEventListener('abort', resolve))
        reason = signal.reason
        throw reason
      }),
    )
    await clock.advance(2_000)
    expect(held.error()).toBe(reason)
    expect(held.error()).toMatchObject({ reason: 'deadline', outcome: undefined })
  })

  it('hold also rejects for a loss that only the release reveals', async () => {
    const { client, net } = createClientFixture()
    const store: LeaseStore = { ...net, release: async () => ({ is: 'lost', reason: 'taken' }) }
    await expect(client({ store }).hold('k', () => 'done')).rejects.toMatchObject({
      code: 'LEASE_LOST',
      reason: 'taken',
      outcome: { is: 'returned', value: 'done' },
    })
  })

  it('hold does not run the work without the lease', async () => {
    const { clock, client } = createClientFixture()
    await client().acquire('k')
    let ran = 0
    const held = track(client().hold('k', { waitMs: 100 }, () => ran++))
    await clock.advance(200)
    expect(held.error()).toBeInstanceOf(LeaseHeldError)
    expect(ran).toBe(0)
  })
})

describe('tryHold', () => {
  it('tryHold runs the work if the key is free, and otherwise names the holder', async () => {
    const { client } = createClientFixture()
    const leases = client()
    expect(await leases.tryHold('k', () => 42)).toEqual({ held: true, value: 42 })
    expect(await leases.tryHold('k', () => undefined)).toEqual({ held: true, value: undefined })
    await client({ holder: 'worker-7' }).acquire('k', { ttlMs: 20_000 })
    let ran = 0
    const skipped = await leases.tryHold('k', { ttlMs: 5_000 }, () => ran++)
    expect(skipped).toEqual({ held: false, by: 'worker-7', remainingMs: 20_000 })
    expect(ran).toBe(0)
  })

  it("tryHold rejects with the work's error or with the loss, as hold does", async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const mine = new Error('mine')
    await expect(leases.tryHold('k', () => Promise.reject(mine))).rejects.toBe(mine)
    const lost = leases.tryHold('k', { ttlMs: 1_000, renew: false }, () => {
      clock.block(1_000)
      return 1
    })
    await expect(lost).rejects.toMatchObject({ reason: 'deadline', outcome: { is: 'returned', value: 1 } })
  })
})
