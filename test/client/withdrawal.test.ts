// A caller that gives up withdraws its claim, so that a delayed request cannot leave an orphaned lease (G6).
import { describe, expect, it } from 'vitest'
import type { LeaseStore } from '../../src/index.js'
import { type ClientFixture, createClientFixture, createGate, track } from './fixture.js'

const claimsOf = (world: ClientFixture, operation: 'acquire' | 'withdraw') =>
  world.net.callsOf(operation).map(({ request }) => request.claim)

/** Lets all delayed requests arrive, and returns the holder of the key. */
async function holderInTheEnd(world: ClientFixture): Promise<string | undefined> {
  world.net.heal()
  await world.clock.advance(2_000)
  return world.readHolder('k')
}

describe('an abandoned acquire', () => {
  it('a claim is withdrawn if its caller aborts while the request is in flight', async () => {
    const world = createClientFixture()
    const { clock, net, client } = world
    net.next('acquire', { hang: true })
    const controller = new AbortController()
    const given = track(client().acquire('k', { signal: controller.signal, ttlMs: 60_000 }))
    await clock.settle()
    controller.abort(new Error('stop'))
    await clock.settle()
    expect(given.state()).toBe('rejected')
    expect(claimsOf(world, 'withdraw')).toEqual(claimsOf(world, 'acquire'))
    expect(await holderInTheEnd(world)).toBeUndefined()
    expect(claimsOf(world, 'acquire')).toHaveLength(1)
  })

  it('a claim is withdrawn if its caller aborts in the turn of the grant', async () => {
    const world = createClientFixture()
    const { clock, memory, net, client } = world
    await memory.acquire({ key: 'k', claim: 'elsewhere', holder: 'elsewhere', ttlMs: 300 })
    const controller = new AbortController()
    const granted: string[] = []
    const store: LeaseStore = {
      ...net,
      acquire: (request, call) => {
        const answer = net.acquire(request, call)
        // Two microtasks after the answer, the client has received it but has not made a lease yet.
        void answer.then(({ is }) => {
          if (is !== 'granted') return
          granted.push(request.claim)
          queueMicrotask(() => controller.abort(new Error('stop')))
        })
        return answer
      },
    }
    const given = track(client({ store }).acquire('k', { signal: controller.signal }))
    await clock.advance(1_000)
    expect(given.state()).toBe('rejected')
    expect(granted).toHaveLength(1)
    expect(claimsOf(world, 'withdraw')).toEqual(granted)
    await clock.advance(1_000)
    expect(await world.readHolder('k')).toBeUndefined()
  })

  it('a claim is withdrawn if waitMs ends while a later request is in flight', async () => {
    const world = createClientFixture({ fair: false })
    const { clock, memory, net, client } = world
    const elsewhere = { key: 'k', claim: 'elsewhere', holder: 'elsewhere', ttlMs: 300, token: 1 }
    await memory.acquire(elsewhere)
    net.next('acquire', {}, { hang: true })
    net.dropWakeUps = true
    const waiting = track(client().acquire('k', { waitMs: 1_000, ttlMs: 60_000, retry: () => 500 }))
    await clock.advance(1_000)
    expect(waiting.error()).toMatchObject({ code: 'LEASE_HELD' }) // the last answer that there was
    expect(net.callsOf('withdraw')).toHaveLength(1)
    expect(await holderInTheEnd(world)).toBeUndefined()
  })

  it('a grant that is answered too late to be of use is withdrawn, and the next attempt has a new claim', async () => {
    const world = createClientFixture({ enforcesTimeouts: false })
    const { clock, net, client } = world
    net.next('acquire', { delayAfterMs: 900 })
    const asked = client().acquire('k', {
      ttlMs: 1_000,
      marginMs: 100,
      renewEveryMs: 100,
      callTimeoutMs: 799,
      renew: false,
    })
    const answer = track(asked)
    await clock.advance(2_000)
    const [late] = claimsOf(world, 'acquire')
    expect(answer.value().grant.claim).toBe(late) // the repeated request was answered in time
    net.next('acquire', { delayAfterMs: 950 })
    const slow = track(client().acquire('k2', { ttlMs: 1_000, marginMs: 100, callTimeoutMs: 2_000, renew: false }))
    await clock.advance(960)
    await clock.advanceUntil(() => slow.state() !== 'waiting')
    const [first, second] = net.callsOf('acquire').filter(({ request }) => request.key === 'k2')
    expect(second?.request.claim).not.toBe(first?.request.claim)
    expect(claimsOf(world, 'withdraw')).toEqual([first?.request.claim])
    expect(slow.value().grant.claim).toBe(second?.request.claim)
  })

  it('a claim is withdrawn if both its request and the repeat have an unknown outcome', async () => {
    const world = createClientFixture()
    const { clock, net, client } = world
    net.always('acquire', { dropAfter: true })
    const tried = track(client().tryAcquire('k', { ttlMs: 60_000, callTimeoutMs: 100 }))
    await clock.advance(200)
    expect(tried.error()).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })
    const [first, second] = claimsOf(world, 'acquire')
    expect(second).toBe(first)
    expect(claimsOf(world, 'withdraw')).toEqual([first])
    expect(await world.readHolder('k')).toBeUndefined()
  })

  it('a claim whose request was certainly not applied is not withdrawn', async () => {
    const { clock, net, client } = createClientFixture()
    net.always('acquire', { dropBefore: 'error' })
    const tried = track(client().tryAcquire('k'))
    await clock.advance(5_000)
    expect(tried.error()).toMatchObject({ outcome: 'none' })
    expect(net.calls.map(({ operation }) => operation)).toEqual(['acquire'])
  })

  it('a claim is withdrawn if its caller aborts between the timeout and the grant', async () => {
    const world = createClientFixture({ enforcesTimeouts: false })
    const { clock, memory, net, client } = world
    net.always('acquire', { delayAfterMs: 500 })
    const controller = new AbortController()
    const waiting = track(
      client().acquire('k', { callTimeoutMs: 100, ttlMs: 60_000, signal: controller.signal, retry: () => 60_000 }),
    )
    net.dropWakeUps = true
    await clock.advance(499)
    expect(waiting.state()).toBe('waiting')
    expect((await memory.inspect('k'))?.state).toBe('held')
    controller.abort()
    await clock.settle()
    expect(await world.readHolder('k')).toBeUndefined()
  })

  it("a withdrawn claim leaves its place in the store's queue to the next", async () => {
    const world = createClientFixture()
    const { clock, memory, client } = world
    await client().acquire('k')
    const controller = new AbortController()
    const waiting = track(client().acquire('k', { signal: controller.signal }))
    await clock.advance(100)
    expect((await memory.inspect('k'))?.waiters).toHaveLength(1)
    controller.abort()
    await clock.settle()
    expect(waiting.state()).toBe('rejected')
    expect((await memory.inspect('k'))?.waiters).toEqual([])
  })

  it('a claim is withdrawn if only a late answer shows that it was queued', async () => {
    const world = createClientFixture({ enforcesTimeouts: false })
    const { clock, memory, net, client } = world
    await client().acquire('k')
    net.always('acquire', { delayAfterMs: 500 })
    const controller = new AbortController()
    const { signal } = controller
    const waiting = track(client().acquire('k', { callTimeoutMs: 100, signal, retry: () => 60_000 }))
    await clock.advance(1_000)
    controller.abort()
    await clock.settle()
    expect(waiting.state()).toBe('rejected')
    expect((await memory.inspect('k'))?.waiters).toEqual([])
  })
})

describe('a waiter that gave up', () => {
  it.each(['aborted', 'timed out'])('a waiter that has %s sends only one withdrawal', async (how) => {
    const world = createClientFixture()
    const { clock, net, client } = world
    const lease = await client().acquire('k')
    const controller = new AbortController()
    const waitMs = how === 'aborted' ? Number.POSITIVE_INFINITY : 1_500
    const waiting = track(client().acquire('k', { waitMs, signal: controller.signal }))
    await clock.advance(1_500)
    if (how === 'aborted') controller.abort()
    await clock.settle()
    expect(waiting.state()).toBe('rejected')
    const sent = net.calls.length
    // After a timeout, the error asks how long the key has been held.
    const last = how === 'aborted' ? ['withdraw'] : ['inspect', 'withdraw']
    expect(
      net.calls
        .slice(-last.length)
        .map(({ operation }) => operation)
        .sort(),
    ).toEqual(last)
    await lease.release()
    await clock.advance(60_000)
    expect(net.calls.slice(sent).map(({ operation }) => operation)).toEqual(['release'])
  })
})

describe('a lease that was lost with a request on its way', () => {
  const lose = async (world: ClientFixture) => {
    const { clock, net, client } = world
    const lease = await client().acquire('k', { ttlMs: 10_000, marginMs: 1_000 })
    await clock.advance(4_000)
    net.hang('renew') // each renewal from here on stays on its way
    await clock.advanceUntil(() => !lease.held)
    expect(clock.monoMs()).toBe(1_000 + 9_000)
    return lease
  }

  it('a lost lease with a request in flight is withdrawn at its known expiry, not earlier', async () => {
    const world = createClientFixture()
    const { clock, net } = world
    const lease = await lose(world)
    await clock.advance(999)
    expect(net.callsOf('withdraw')).toEqual([])
    await clock.advance(1)
    expect(claimsOf(world, 'withdraw')).toEqual([lease.grant.claim])
  })

  it('a lost lease with a request in flight is withdrawn as soon as it is released', async () => {
    const world = createClientFixture()
    const { net } = world
    const lease = await lose(world)
    expect(await lease.release()).toEqual({ is: 'lost', reason: 'deadline' })
    expect(claimsOf(world, 'withdraw')).toEqual([lease.grant.claim])
    expect(net.callsOf('release')).toEqual([])
    expect(await holderInTheEnd(world)).toBeUndefined() // the late renewals were refused
  })

  it('a lost lease is withdrawn only once', async () => {
    const world = createClientFixture()
    const lease = await lose(world)
    await world.clock.advance(1_000)
    await lease.release()
    await world.clock.advance(10_000)
    expect(claimsOf(world, 'withdraw')).toHaveLength(1)
  })

  it('a lost lease is withdrawn if one of its acquires may still arrive', async () => {
    const world = createClientFixture()
    const { clock, net, client } = world
    net.next('acquire', { delayBeforeMs: 30_000 })
    const asked = track(client().acquire('k', { ttlMs: 10_000, marginMs: 1_000, callTimeoutMs: 100, renew: false }))
    await clock.advance(100)
    const lease = asked.value()
    await clock.advance(12_000)
    expect([lease.held, claimsOf(world, 'withdraw')]).toEqual([false, [lease.grant.claim]])
    await clock.advance(30_000)
    expect(await world.readHolder('k')).toBeUndefined()
  })

  it('a lost lease is withdrawn if a renewal has an unknown outcome', async () => {
    const world = createClientFixture()
    const { clock, net, client } = world
    const cause = new Error('locked row')
    const store: LeaseStore = { ...net, renew: async (leases) => leases.map(() => ({ is: 'unknown', cause })) }
    const lease = await client({ store }).acquire('k', { ttlMs: 10_000, marginMs: 1_000 })
    await clock.advance(9_999)
    expect([lease.held, claimsOf(world, 'withdraw')]).toEqual([false, []])
    await clock.advance(1)
    expect(claimsOf(world, 'withdraw')).toEqual([lease.grant.claim])
  })

  it('a lost lease is withdrawn if a renewal is confirmed after the loss', async () => {
    const world = createClientFixture({ enforcesTimeouts: false })
    const { clock, net, client } = world
    const lease = await client().acquire('k', { ttlMs: 10_000, marginMs: 1_000, renew: false, callTimeoutMs: 500 })
    await clock.advance(8_000)
    net.next('renew', { delayAfterMs: 3_000 })
    const renewal = track(lease.renew())
    await clock.advance(2_000)
    expect(renewal.error()).toMatchObject({ code: 'STORE_ERROR' })
    await clock.advance(1_000)
    expect(claimsOf(world, 'withdraw')).toEqual([lease.grant.claim])
    expect(await world.readHolder('k')).toBeUndefined()
  })

  it('a lease is withdrawn if a confirmation is the first thing to run after a long block', async () => {
    const world = createClientFixture()
    const { clock, net, client } = world
    const answer = createGate()
    const store: LeaseStore = {
      ...net,
      renew: async (leases) => {
        const outcomes = await net.renew(leases)
        await answer.promise
        return outcomes
      },
    }
    const lease = await client({ store }).acquire('k', { ttlMs: 10_000, marginMs: 1_000, renew: false })
    const renewal = track(lease.renew())
    await clock.advance(500)
    clock.block(9_000)
    answer.open() // before any timer has fired
    for (let i = 0; i < 20; i++) await Promise.resolve()
    expect(renewal.error()).toMatchObject({ code: 'LEASE_LOST', reason: 'deadline' })
    await clock.advance(500)
    expect(claimsOf(world, 'withdraw')).toEqual([lease.grant.claim])
  })

  it('a lost lease without requests in flight is left to expire', async () => {
    const { clock, net, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 1_000, renew: false })
    await clock.advance(30_000)
    expect(lease.held).toBe(false)
    expect(net.calls.map(({ operation }) => operation)).toEqual(['acquire'])
  })

  it('releasing a lost lease before its expiry frees the key early', async () => {
    const { clock, net, client, readHolder: holder } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 10_000, marginMs: 5_000, renew: false })
    await clock.advance(5_000)
    expect(await lease.release()).toEqual({ is: 'lost', reason: 'deadline' })
    await clock.settle()
    expect(net.callsOf('withdraw')).toHaveLength(1)
    expect(await holder('k')).toBeUndefined()
  })
})

describe('a handover that is given up', () => {
  it.each(['aborted', 'closed'])(
    'a handover that is %s withdraws both claims, and the next waiter asks again',
    async (how) => {
      const world = createClientFixture()
      const { clock, net, client } = world
      const leases = client()
      const lease = await leases.acquire('k', { ttlMs: 60_000 })
      const controller = new AbortController()
      const next = track(leases.acquire('k', { signal: controller.signal, ttlMs: 60_000 }))
      const afterNext = track(leases.acquire('k', { ttlMs: 60_000 }))
      net.next('acquire', { hang: true })
      const released = track(lease.release())
      await clock.settle()
      if (how === 'aborted') controller.abort(new Error('stop'))
      else void leases.close()
      await clock.settle()
      expect(next.state()).toBe('rejected')
      expect(released.value()).toMatchObject({ is: 'unknown' })
      const [, handedOver] = claimsOf(world, 'acquire')
      expect(claimsOf(world, 'withdraw').sort()).toEqual([lease.grant.claim, handedOver].sort())
      await clock.advance(100)
      if (how === 'aborted') {
        expect(afterNext.value().token).toBe(2)
        expect(net.callsOf('acquire').at(-1)?.request.replaces).toBeUndefined()
        await afterNext.value().release()
      } else expect(afterNext.state()).toBe('rejected')
      expect(await holderInTheEnd(world)).toBeUndefined()
    },
  )

  it('if the store refuses the new claim as ended, the handover is repeated with another', async () => {
    const world = createClientFixture()
    const { clock, memory, net, client } = world
    const leases = client()
    const lease = await leases.acquire('k', { ttlMs: 60_000 })
    const next = track(leases.acquire('k'))
    const acquire = net.acquire
    net.acquire = async (request, call) => {
      net.acquire = acquire
      await memory.withdraw(request.key, request.claim) // the new claim ends before its request arrives
      return acquire(request, call)
    }
    void lease.release()
    await clock.advance(5_000)
    expect(next.value().token).toBe(2)
    expect(net.callsOf('acquire').at(-1)?.request.replaces).toBe(lease.grant.claim)
  })
})

describe('a withdrawal', () => {
  const giveUp = async (world: ClientFixture, keys = ['k']) => {
    const { clock, net, client } = world
    net.hang('acquire')
    const controller = new AbortController()
    const leases = client()
    for (const key of keys) void leases.acquire(key, { signal: controller.signal }).catch(() => {})
    await clock.settle()
    controller.abort()
    return leases
  }

  it('a withdrawal is retried with backoff until it is confirmed, and each failure is reported', async () => {
    const world = createClientFixture()
    const { clock, net, eventsOfType: eventsOf } = world
    net.always('withdraw', { fail: new Error('down') })
    await giveUp(world)
    await clock.advance(30_000)
    const tries = net.callsOf('withdraw').length
    expect(tries).toBeGreaterThan(8)
    expect(tries).toBeLessThan(30)
    expect(eventsOf('withdrawal-pending').map(({ attempt }) => attempt)).toEqual(
      Array.from({ length: tries }, (_, i) => i + 1),
    )
    net.heal()
    await clock.advance(10_000)
    expect(net.callsOf('withdraw')).toHaveLength(tries + 1)
    expect(await world.readHolder('k')).toBeUndefined()
  })

  it('a withdrawal that keeps failing is finally given up and reported', async () => {
    const world = createClientFixture()
    const { clock, net, eventsOfType: eventsOf } = world
    net.always('withdraw', { fail: new Error('down') })
    await giveUp(world)
    await clock.advance(120_000)
    expect(eventsOf('withdrawal-failed')).toMatchObject([{ key: 'k', cause: { code: 'STORE_ERROR' } }])
    const tries = net.callsOf('withdraw').length
    await clock.advance(120_000)
    expect(net.callsOf('withdraw')).toHaveLength(tries)
    expect(clock.pending).toBe(0)
  })

  it('an unanswered withdrawal does not keep the process alive', async () => {
    const world = createClientFixture({ enforcesTimeouts: false })
    const { clock, net } = world
    net.hang('withdraw')
    await giveUp(world)
    await clock.advance(3_000) // the acquire has timed out, and the second withdrawal is in flight
    expect(net.callsOf('withdraw')).toHaveLength(2)
    expect([clock.pending > 0, clock.keepsAlive]).toEqual([true, false])
  })

  it('a thousand withdrawals are not sent at once, and do not keep the process alive', async () => {
    const world = createClientFixture()
    const { clock, net } = world
    net.always('withdraw', { delayAfterMs: 100 })
    await giveUp(
      world,
      Array.from({ length: 64 }, (_, i) => `k${i}`),
    )
    await clock.settle()
    expect(net.callsOf('withdraw')).toHaveLength(16)
    await clock.advance(2_001) // the abandoned calls have timed out
    expect(net.callsOf('withdraw')).toHaveLength(64)
    net.always('withdraw', { fail: new Error('down') })
    await giveUp(world)
    await clock.advance(2_500)
    expect(clock.pending).toBeGreaterThan(0)
    expect(clock.keepsAlive).toBe(false)
  })
})
