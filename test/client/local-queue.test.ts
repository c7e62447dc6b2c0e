// The callers of one client queue up for each key. Only the first asks the store, and a handover takes one command.
import { describe, expect, it } from 'vitest'
import { type Lease, LeaseHeldError, LeaseLostError, StoreError, TooManyWaitersError } from '../../src/index.js'
import { type ClientFixture, createClientFixture, track } from './fixture.js'

/** Holds the key for `holdMs` and records the holder. */
function worker(
  { clock }: ClientFixture,
  leases: ReturnType<ClientFixture['client']>,
  name: string,
  log: string[],
  holdMs = 10,
) {
  return leases.hold('k', { waitMs: Number.POSITIVE_INFINITY, ttlMs: 30_000 }, async ({ token }) => {
    log.push(name)
    await new Promise<void>((resolve) => void clock.setTimer(holdMs, resolve))
    return token
  })
}

describe('the local queue', () => {
  it('callers get the key in order, each with its own token', async () => {
    const world = createClientFixture()
    const leases = world.client()
    const log: string[] = []
    const names = Array.from({ length: 20 }, (_, i) => `w${i}`)
    const tokens = await world.clock.advanceUntil(Promise.all(names.map((name) => worker(world, leases, name, log))))
    expect(log).toEqual(names)
    expect(tokens).toEqual(names.map((_, i) => i + 1))
  })

  it.each([100, 1_000])('%i callers ask the store one at a time, with one command for each handover', async (count) => {
    const { clock, net, memory, client } = createClientFixture()
    const leases = client()
    const first = await leases.acquire('k')
    const waiting = Array.from({ length: count }, () => leases.acquire('k', { waitMs: 60_000 }))
    await clock.settle()
    expect(net.calls).toHaveLength(1) // waiters send nothing while their client holds the key
    let lease = first
    for (const next of waiting) {
      void lease.release()
      lease = await next
    }
    expect(lease.token).toBe(count + 1)
    await lease.release()
    expect(net.callsOf('acquire')).toHaveLength(count + 1)
    expect(net.callsOf('release')).toHaveLength(1)
    expect(net.calls).toHaveLength(count + 2)
    expect((await memory.inspect('k'))?.state).toBe('free')
  })

  it('while another process holds the key, only the first waiter asks the store', async () => {
    const { clock, net, client } = createClientFixture()
    const held = await client().acquire('k')
    const leases = client()
    const waiting = Array.from({ length: 1_000 }, () => track(leases.acquire('k', { waitMs: 60_000 })))
    await clock.advance(10_000)
    const claims = new Set(net.callsOf('acquire').map(({ request }) => request.claim))
    expect(claims.size).toBe(2)
    expect(net.callsOf('acquire').length).toBeLessThanOrEqual(2 + 11) // one keep-alive a second
    await held.release()
    await clock.settle()
    expect(waiting.filter(({ state: is }) => is() === 'resolved')).toHaveLength(1)
    expect(waiting[0]?.state()).toBe('resolved')
  })

  it('a waiter can leave from the middle of the queue', async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k')
    const controllers = Array.from({ length: 5 }, () => new AbortController())
    const waiting = controllers.map(({ signal }) => track(leases.acquire('k', { signal })))
    const why = new Error('changed my mind')
    controllers[2]?.abort(why)
    controllers[0]?.abort(why)
    await clock.settle()
    expect(waiting.map(({ state: is }) => is())).toEqual(['rejected', 'waiting', 'rejected', 'waiting', 'waiting'])
    expect(waiting[2]?.error()).toBe(why)
    expect(net.callsOf('withdraw')).toEqual([]) // they had asked nothing
    void lease.release()
    for (const place of [1, 3, 4]) {
      await clock.settle()
      expect(waiting[place]?.state()).toBe('resolved')
      void waiting[place]?.value().release()
    }
  })

  it('a wait behind a lease of the same client names that client as holder', async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client({ holder: 'me' })
    await leases.acquire('k', { ttlMs: 60_000 })
    const waiting = track(leases.acquire('k', { waitMs: 500 }))
    await clock.advance(500)
    expect(waiting.error()).toBeInstanceOf(LeaseHeldError)
    expect(waiting.error()).toMatchObject({ holder: 'me', waitedMs: 500, remainingMs: 59_500 })
    expect(net.calls.map(({ operation }) => operation)).toEqual(['acquire', 'inspect'])
  })

  it("a queued wait ends with the store's last answer, or says that there was none", async () => {
    const { clock, net, client } = createClientFixture()
    await client({ holder: 'other' }).acquire('k')
    const held = client()
    void held.acquire('k', { waitMs: 60_000 }).catch(() => {})
    const second = track(held.acquire('k', { waitMs: 500 }))
    await clock.advance(500)
    expect(second.error()).toMatchObject({ code: 'LEASE_HELD', holder: 'other' })
    net.hang('acquire')
    const silent = client()
    void silent.acquire('k2', { waitMs: 60_000 }).catch(() => {})
    const unheard = track(silent.acquire('k2', { waitMs: 500 }))
    await clock.advance(500)
    expect(unheard.error()).toBeInstanceOf(StoreError)
  })

  it('callers that time out together all learn the holder', async () => {
    const { clock, client } = createClientFixture()
    await client({ holder: 'other' }).acquire('k', { ttlMs: 60_000 })
    const leases = client()
    const waiting = Array.from({ length: 5 }, () => track(leases.acquire('k', { waitMs: 200 })))
    await clock.advance(201)
    for (const { error } of waiting) expect(error()).toMatchObject({ code: 'LEASE_HELD', holder: 'other' })
  })

  it('an earlier holder is not named once the store has stopped answering', async () => {
    const { clock, net, client } = createClientFixture()
    const other = await client({ holder: 'other' }).acquire('k')
    const leases = client()
    const first = track(leases.acquire('k', { waitMs: 200 }))
    await clock.advance(201)
    expect(first.error()).toBeInstanceOf(LeaseHeldError)
    await other.release()
    net.hang('acquire')
    void leases.acquire('k', { waitMs: 60_000 }).catch(() => {})
    const second = track(leases.acquire('k', { waitMs: 200 }))
    await clock.advance(201)
    expect(second.error()).toBeInstanceOf(StoreError)
  })

  it('a waiter gets the key if the lease and then its waitMs end during one block of the event loop', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    await leases.acquire('k', { ttlMs: 1_000, renew: false })
    const waiting = track(leases.acquire('k', { waitMs: 500 }))
    clock.block(2_000)
    await clock.settle()
    expect(waiting.value().token).toBe(2)
    await waiting.value().release()
    expect((await leases.acquire('k')).token).toBe(3)
  })

  it('a caller beyond maxLocalWaiters is rejected at once', async () => {
    const { clock, client } = createClientFixture()
    const leases = client({ maxLocalWaiters: 3 })
    await leases.acquire('k')
    const waiting = [1, 2, 3].map(() => track(leases.acquire('k')))
    const one = track(leases.acquire('k'))
    await clock.settle()
    expect(one.error()).toBeInstanceOf(TooManyWaitersError)
    expect(one.error()).toMatchObject({ key: 'k', code: 'TOO_MANY_WAITERS' })
    expect(waiting.map(({ state: is }) => is())).toEqual(['waiting', 'waiting', 'waiting'])
    expect((await leases.acquire('another key')).held).toBe(true)
  })

  it('maxLocalWaiters 0 still admits a caller that need not wait', async () => {
    const { client } = createClientFixture()
    const leases = client({ maxLocalWaiters: 0 })
    const lease = await leases.acquire('k')
    await expect(leases.acquire('k')).rejects.toBeInstanceOf(TooManyWaitersError)
    await lease.release()
    expect((await leases.acquire('k')).token).toBe(2)
  })

  it('when a lease is lost, the next waiter asks the store', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const lost = await leases.acquire('k', { ttlMs: 1_000, renew: false })
    const next = track(leases.acquire('k', { waitMs: 60_000 }))
    await clock.advance(899)
    expect(next.state()).toBe('waiting')
    await clock.advance(101)
    expect(lost.held).toBe(false)
    expect(next.value().token).toBe(lost.token + 1)
  })
})

describe('idle queues', () => {
  it('the queue of a key in use survives the use of many other keys', async () => {
    const { clock, net, client } = createClientFixture()
    await client({ holder: 'other' }).acquire('wanted')
    const leases = client({ holder: 'me' })
    await leases.acquire('held')
    const waiting = track(leases.acquire('wanted', { waitMs: 60_000, ttlMs: 30_000 }))
    await clock.settle()
    for (let n = 0; n < 600; n++) await (await leases.acquire(`other:${n}`)).release()
    const asked = net.callsOf('acquire').length
    expect(await leases.tryHold('held', () => 1)).toMatchObject({ held: false, by: 'me' })
    expect(await leases.tryHold('wanted', () => 1)).toMatchObject({ held: false, by: 'other' })
    expect(net.callsOf('acquire')).toHaveLength(asked)
    expect(waiting.state()).toBe('waiting')
  })

  it('a key with an idle queue is acquired without waiting', async () => {
    const { client } = createClientFixture()
    const leases = client()
    const tokens: number[] = []
    for (let n = 0; n < 1_200; n++) {
      const lease = await leases.acquire(`k${n % 600}`)
      tokens.push(lease.token)
      await lease.release()
    }
    expect(new Set(tokens)).toEqual(new Set([1, 2]))
  })
})

describe('tryAcquire while others of the process wait', () => {
  it('tryAcquire is not refused because of a lease whose deadline has passed', async () => {
    const { clock, memory, client, eventsOfType: eventsOf } = createClientFixture()
    const leases = client()
    const stale = await leases.acquire('k', { ttlMs: 1_000 })
    clock.block(2_000) // the lease's timer has not fired yet
    await memory.withdraw('k', stale.grant.claim)
    const tried = track(leases.tryAcquire('k'))
    await clock.settle()
    expect(tried.value()?.token).toBe(stale.token + 1)
    expect(eventsOf('lost')).toHaveLength(1)
  })

  it('tryAcquire is refused without a command if its client holds the key', async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client({ holder: 'me' })
    await leases.acquire('k')
    void leases.acquire('k').catch(() => {})
    expect(await leases.tryAcquire('k')).toBeNull()
    expect(await leases.tryHold('k', () => 1)).toMatchObject({ held: false, by: 'me', remainingMs: 30_000 })
    expect([clock.monoMs(), net.calls.length]).toEqual([1_000, 1])
  })

  it("tryAcquire gets the first waiter's last refusal at once", async () => {
    const { clock, net, client } = createClientFixture()
    await client({ holder: 'other' }).acquire('k')
    const leases = client()
    void leases.acquire('k', { waitMs: 60_000 }).catch(() => {})
    await clock.advance(100)
    const asked = net.calls.length
    expect(await leases.tryHold('k', () => 1)).toMatchObject({ held: false, by: 'other' })
    expect([clock.monoMs(), net.calls.length]).toEqual([1_100, asked])
  })

  it("tryAcquire gets the first waiter's last store error at once", async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client()
    net.always('acquire', { dropBefore: 'error' })
    void leases.acquire('k', { waitMs: 60_000, retry: () => 30_000 }).catch(() => {})
    await clock.advance(100)
    const tried = track(leases.tryAcquire('k'))
    await clock.settle()
    expect(tried.error()).toBeInstanceOf(StoreError)
  })

  it.each([
    ['granted', null],
    ['refused', null],
    ['failed', StoreError],
  ] as const)('tryAcquire shares the answer to a request in flight: %s', async (how, answer) => {
    const { clock, net, client } = createClientFixture()
    if (how === 'refused') await client({ holder: 'other' }).acquire('k')
    const before = net.calls.length
    net.dropWakeUps = true // the subscription's first wake-up would cause a second request
    net.next('acquire', { delayBeforeMs: 100, ...(how === 'failed' ? { dropBefore: 'error' as const } : {}) })
    const leases = client()
    void leases.acquire('k', { waitMs: 60_000 }).catch(() => {})
    const tried = track(leases.tryAcquire('k'))
    await clock.advance(100)
    if (answer === null) expect(tried.value()).toBeNull()
    else expect(tried.error()).toBeInstanceOf(answer)
    expect(net.callsOf('acquire').length - before).toBe(1)
  })

  it('tryAcquire asks the store after a release in flight has ended', async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k')
    net.next('release', { delayAfterMs: 100 })
    const released = track(lease.release())
    const tried = track(leases.tryAcquire('k'))
    await clock.advance(100)
    expect(released.value()).toEqual({ is: 'released' })
    expect(tried.value()?.token).toBe(2)
  })
})

describe('a handover', () => {
  it('the release resolves as soon as the store has answered the handover', async () => {
    const { clock, net, client, eventsOfType: eventsOf } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k')
    const next = track(leases.acquire('k'))
    net.next('acquire', { delayAfterMs: 100 })
    const released = track(lease.release())
    expect([lease.held, lease.signal.aborted]).toEqual([false, true]) // already before the store has answered
    await clock.advance(99)
    expect([released.state(), next.state()]).toEqual(['waiting', 'waiting'])
    await clock.advance(1)
    expect(released.value()).toEqual({ is: 'released' })
    expect(next.value().token).toBe(2)
    expect(eventsOf('released')).toEqual([{ type: 'released', key: 'k', token: 1 }])
    expect(net.callsOf('acquire')[1]?.request).toMatchObject({ replaces: lease.grant.claim })
  })

  it('the new deadline counts from when the handover was sent', async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', { ttlMs: 10_000 })
    const next = track(leases.acquire('k', { ttlMs: 20_000 }))
    await clock.advance(1_000)
    net.next('acquire', { delayAfterMs: 300 })
    void lease.release()
    await clock.advance(300)
    expect(next.value().remainingMs).toBe(17_700)
  })

  it("a process in the store's queue gets its turn before the next local waiter", async () => {
    const world = createClientFixture()
    const { clock, client } = world
    const [one, other] = [client(), client()]
    const log: string[] = []
    const lease = await one.acquire('k')
    const work = [1, 2, 3].map((n) => worker(world, one, `one-${n}`, log))
    await clock.advance(100)
    work.push(worker(world, other, 'other', log))
    await clock.advance(100)
    await lease.release()
    await clock.advanceUntil(Promise.all(work))
    expect(log).toEqual(['other', 'one-1', 'one-2', 'one-3'])
  })

  it('the release succeeds even if another process gets the key', async () => {
    const { clock, client } = createClientFixture()
    const [one, other] = [client(), client()]
    const lease = await one.acquire('k')
    const mine = track(one.acquire('k', { waitMs: 60_000 }))
    const theirs = track(other.acquire('k', { waitMs: 60_000 }))
    await clock.advance(100)
    const released = track(lease.release())
    await clock.settle()
    expect(released.value()).toEqual({ is: 'released' })
    expect([mine.state(), theirs.state()]).toEqual(['waiting', 'resolved'])
  })

  it('a store without a queue sees at most maxHandovers in a row', async () => {
    const world = createClientFixture({ fair: false })
    const { clock, net, client } = world
    net.dropWakeUps = true // the other process has to find the gap by polling
    const [one, other] = [client({ maxHandovers: 3 }), client({ retry: () => 20 })]
    const log: string[] = []
    const lease = await one.acquire('k')
    const work = Array.from({ length: 10 }, (_, n) => worker(world, one, `one-${n}`, log, 100))
    work.push(worker(world, other, 'other', log))
    await lease.release()
    await clock.advanceUntil(Promise.all(work))
    expect(log.indexOf('other')).toBeLessThanOrEqual(4)
    expect(net.callsOf('acquire').some(({ request }) => request.queue !== undefined)).toBe(false)
    let inARow = 0
    for (const { request } of net.callsOf('acquire')) {
      inARow = request.replaces === undefined ? 0 : inARow + 1
      expect(inARow).toBeLessThanOrEqual(3)
    }
  })

  it('maxHandovers does not limit handovers through a store with a queue', async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client({ maxHandovers: 3 })
    let lease = await leases.acquire('k')
    const waiting = Array.from({ length: 20 }, () => leases.acquire('k'))
    for (const next of waiting) {
      void lease.release()
      lease = await clock.advanceUntil(next)
    }
    expect(net.callsOf('release')).toEqual([])
  })

  it('a handover that finds the key taken reports the loss, and the next caller keeps waiting', async () => {
    const { clock, memory, client } = createClientFixture()
    const leases = client()
    const held = track(
      leases.hold('k', async () => {
        await memory.revoke('k', { force: true })
        await memory.acquire({ key: 'k', claim: 'thief', holder: 'thief', ttlMs: 5_000 })
        return 'done'
      }),
    )
    const next = track(leases.acquire('k', { waitMs: 60_000 }))
    await clock.advance(1_000)
    expect(held.error()).toBeInstanceOf(LeaseLostError)
    expect(held.error()).toMatchObject({ outcome: { is: 'returned', value: 'done' } })
    expect(next.state()).toBe('waiting')
    await clock.advance(5_000)
    expect(next.value().held).toBe(true)
  })

  it('a handover whose reply was lost is repeated with the same claim, without a loss', async () => {
    const { clock, net, client, eventsOfType: eventsOf } = createClientFixture()
    const leases = client()
    const value = track(leases.hold('k', async () => 'done'))
    let next: Lease | undefined
    void leases.acquire('k').then((lease) => {
      next = lease
    })
    net.next('acquire', { dropAfter: true })
    await clock.advance(10_000)
    const [, first, again] = net.callsOf('acquire').map(({ request }) => request.claim)
    expect(again).toBe(first)
    expect(next?.held).toBe(true)
    expect(eventsOf('lost')).toEqual([])
    expect(value.value()).toBe('done')
  })

  it.each([
    ['lost', 'its first request is answered', {}],
    ['unknown', 'an unanswered request may have released it', { dropAfter: true }],
  ])('a handover that finds its lease gone reports %s if %s', async (is, _, fault) => {
    const { clock, memory, net, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k')
    track(leases.acquire('k'))
    await memory.revoke('k', { force: true })
    await memory.acquire({ key: 'k', claim: 'other', holder: 'other', ttlMs: 60_000 })
    net.next('acquire', fault)
    expect(await clock.advanceUntil(lease.release())).toMatchObject({ is })
  })

  it('a lost reply leaves the release unknown if the repeat was not applied (G13)', async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k')
    void leases.acquire('k').catch(() => {})
    net.next('acquire', { dropAfter: 'error' }, { dropBefore: 'error' })
    const released = track(lease.release())
    await clock.advanceUntil(() => released.state() !== 'waiting')
    expect(released.value()).toMatchObject({ is: 'unknown', cause: { outcome: 'unknown' } })
  })

  it('a release waits at most two call timeouts for an unanswered handover', async () => {
    const { clock, net, client, eventsOfType: eventsOf } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', { ttlMs: 10_000 })
    const next = track(leases.acquire('k', { ttlMs: 10_000, callTimeoutMs: 200, waitMs: 60_000 }))
    net.hang('acquire')
    const released = track(lease.release())
    await clock.advance(400)
    expect(released.value()).toMatchObject({ is: 'unknown', cause: { outcome: 'unknown' } })
    expect(eventsOf('release-failed')).toHaveLength(1)
    await clock.advance(2_000)
    net.heal()
    await clock.advance(5_000)
    expect(next.value().held).toBe(true)
    // The outcome is reported only once.
    expect(eventsOf('release-failed')).toHaveLength(1)
    expect([eventsOf('released'), eventsOf('lost')]).toEqual([[], []])
  })

  it('a lease with an unanswered acquire is released and withdrawn, not handed over', async () => {
    const { clock, net, client, readHolder: holder } = createClientFixture()
    const leases = client()
    net.next('acquire', { delayBeforeMs: 20_000 })
    const first = track(leases.acquire('k', { callTimeoutMs: 100, waitMs: 60_000 }))
    await clock.advance(200)
    const lease = first.value()
    const next = track(leases.acquire('k'))
    await lease.release()
    await clock.advance(1_000)
    expect(net.callsOf('release')).toHaveLength(1)
    expect(net.callsOf('withdraw').map(({ request }) => request.claim)).toEqual([lease.grant.claim])
    await next.value().release()
    await clock.advance(20_000)
    expect(await holder('k')).toBeUndefined() // the late one was refused
  })
})

it('a retry policy that throws behind a holder of the same client rejects only its own caller', async () => {
  const { clock, client } = createClientFixture()
  const leases = client()
  const lease = await leases.acquire('k')
  const mine = new Error('mine')
  const retry = () => {
    throw mine
  }
  const [failing, next] = [track(leases.acquire('k', { retry })), track(leases.acquire('k'))]
  await clock.settle()
  expect(failing.error()).toBe(mine)
  await lease.release()
  await clock.settle()
  expect(next.value().held).toBe(true)
})
