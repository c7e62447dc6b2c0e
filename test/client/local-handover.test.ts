// A local handover gives a key to the next waiter of the same client before the store knows. The new lease has the next
// token and, until the store confirms it, the previous lease's deadline.
import { describe, expect, it } from 'vitest'
import type { AcquireOptions, Lease, Leases } from '../../src/index.js'
import { type ClientFixture, createClientFixture, type TrackedPromise, track } from './fixture.js'

const TTL_MS = 30_000
const ROUND_TRIP_MS = 40

interface Line {
  readonly leases: Leases
  readonly holder: Lease
  readonly waits: readonly TrackedPromise<Lease>[]
  /** The lease of the waiter at this position. */
  given(place?: number): Lease
}

/** A client holds a key that the store granted while further callers, with these options, were already waiting. */
async function withWaiters(world: ClientFixture, ...others: AcquireOptions[]): Promise<Line> {
  const { clock, client, net } = world
  const leases = client({ ttlMs: TTL_MS })
  const first = await clock.advanceUntil(leases.acquire('k'))
  const holder = leases.acquire('k')
  const waits = others.map((options) => track(leases.acquire('k', options)))
  await first.release()
  const lease = await clock.advanceUntil(holder)
  for (const operation of ['acquire', 'renew', 'release'] as const)
    net.always(operation, { delayAfterMs: ROUND_TRIP_MS })
  const given = (place = 0) => {
    const wait = waits[place]
    if (wait === undefined) throw new Error(`no waiter at position ${place}`)
    return wait.value()
  }
  return { leases, holder: lease, waits, given }
}

describe('local handover', () => {
  it('the next waiter gets the next token at once, and the release resolves when the store confirms (G2)', async () => {
    const world = createClientFixture({ localHandover: true })
    const { clock, memory, net } = world
    const { holder, given } = await withWaiters(world, {})
    const released = track(holder.release())
    await clock.advance(0)
    const lease = given()
    expect([lease.token, lease.held, released.state()]).toEqual([holder.token + 1, true, 'waiting'])
    await clock.advance(ROUND_TRIP_MS)
    expect(released.value()).toEqual({ is: 'released' })
    expect(net.callsOf('renew')).toHaveLength(1)
    expect(await memory.inspect('k')).toMatchObject({ claim: lease.grant.claim, token: lease.token })
    expect((await memory.renew([{ key: 'k', claim: holder.grant.claim, ttlMs: 1 }]))[0]).toMatchObject({ is: 'lost' })
  })

  it('the new lease keeps the old deadline until the store confirms the handover (G5)', async () => {
    const world = createClientFixture({ localHandover: true })
    const { clock, net } = world
    const { holder, given } = await withWaiters(world, {})
    await clock.advance(200)
    const { remainingMs } = holder
    net.always('renew', { dropBefore: true })
    void holder.release()
    await clock.advance(0)
    const lease = given()
    expect(lease.remainingMs).toBeLessThanOrEqual(remainingMs)
    net.heal()
    await clock.advanceUntil(() => lease.remainingMs > remainingMs)
  })

  it('only callers that were waiting at the grant go ahead of another process', async () => {
    const world = createClientFixture({ localHandover: true })
    const { clock, client } = world
    const { holder, given } = await withWaiters(world, {}, {})
    const elsewhere = track(client({ ttlMs: TTL_MS }).acquire('k'))
    await clock.advance(ROUND_TRIP_MS)
    const order: string[] = []
    const pass = async (lease: Lease) => {
      void lease.release()
      await clock.advance(2 * ROUND_TRIP_MS)
      order.push(elsewhere.state() === 'resolved' ? 'elsewhere' : 'here')
    }
    await pass(holder)
    await pass(given())
    await pass(given(1))
    expect(order).toEqual(['here', 'here', 'elsewhere'])
  })

  it.each<[string, AcquireOptions, number]>([
    ['the previous lease was held for long', {}, 300],
    ['the next lease is renewed manually', { renew: false }, 0],
    ['the next lease has meta', { meta: { for: 'people' } }, 0],
    ['the next lease has minHoldMs', { minHoldMs: 1_000 }, 0],
    ['the next lease has a shorter ttl', { ttlMs: TTL_MS / 2, marginMs: TTL_MS / 10 }, 0],
    ['the next lease has a much longer ttl', { ttlMs: 2 * TTL_MS }, 0],
    ['the next lease has a smaller margin', { marginMs: 100 }, 0],
    ['the next lease has a limit', { limit: 2 }, 0],
  ])('the handover goes through the store if %s', async (_, options, heldMs) => {
    const world = createClientFixture({ localHandover: true })
    const { clock, net } = world
    const { holder, waits, given } = await withWaiters(world, options)
    await clock.advance(heldMs)
    const before = net.callsOf('acquire').length
    void holder.release()
    await clock.advance(1)
    expect(waits[0]?.state()).toBe('waiting')
    expect(net.callsOf('acquire')).toHaveLength(before + 1)
    await clock.advance(ROUND_TRIP_MS)
    expect(given().held).toBe(true)
  })

  it('the handover goes through the store while a renewal is in flight (G6)', async () => {
    const world = createClientFixture({ localHandover: true })
    const { clock, net } = world
    const { holder } = await withWaiters(world, {})
    const renewed = holder.renew().catch(() => {})
    await clock.advance(1)
    const before = net.callsOf('acquire').length
    void holder.release()
    await clock.advance(1)
    expect(net.callsOf('acquire')).toHaveLength(before + 1)
    await clock.advanceUntil(renewed)
  })

  it('a handover whose reply is lost is repeated, and the key changes hands once (G3)', async () => {
    const world = createClientFixture({ localHandover: true })
    const { clock, memory, net } = world
    const { holder, given } = await withWaiters(world, {})
    const changes = (await memory.inspect('k'))?.changes ?? 0
    net.next('renew', { dropAfter: true })
    const released = track(holder.release())
    await clock.advanceUntil(() => net.callsOf('renew').length === 2)
    await clock.advance(ROUND_TRIP_MS)
    expect(released.value()).toMatchObject({ is: 'unknown' }) // the state of knowledge at its timeout
    const lease = given()
    expect(await memory.inspect('k')).toMatchObject({ token: lease.token, changes: changes + 1 })
    expect(await clock.advanceUntil(lease.release())).toEqual({ is: 'released' })
  })

  it('a lease that is released before its handover is confirmed frees the key afterwards', async () => {
    const world = createClientFixture({ localHandover: true })
    const { clock, memory } = world
    const { holder, given } = await withWaiters(world, {})
    const first = track(holder.release())
    await clock.advance(0)
    const second = track(given().release())
    await clock.advance(2 * ROUND_TRIP_MS)
    expect([first.value(), second.value()]).toEqual([{ is: 'released' }, { is: 'released' }])
    expect((await memory.inspect('k'))?.state).toBe('free')
  })

  it('a lease that is released before its handover is sent frees the key afterwards', async () => {
    const world = createClientFixture({ localHandover: true })
    const { clock, memory } = world
    const endOfTurn: (() => void)[] = []
    Object.assign(clock, { soon: (fn: () => void) => endOfTurn.push(fn) })
    const { holder, given } = await withWaiters(world, {})
    const first = track(holder.release())
    await clock.advance(0)
    const second = track(given().release())
    for (const fn of endOfTurn) fn()
    await clock.advance(2 * ROUND_TRIP_MS)
    expect([first.value(), second.value()]).toEqual([{ is: 'released' }, { is: 'released' }])
    expect((await memory.inspect('k'))?.state).toBe('free')
  })

  it('if the store never confirms the handover, the release withdraws both claims (G6)', async () => {
    const world = createClientFixture({ localHandover: true })
    const { clock, net, readHolder: holderOf } = world
    const { holder, given } = await withWaiters(world, {})
    net.always('renew', { dropBefore: true })
    void holder.release()
    await clock.advance(0)
    const released = track(given().release())
    await clock.advanceUntil(() => released.state() !== 'waiting')
    expect(released.value()).toMatchObject({ is: 'unknown' })
    await clock.advance(1_000)
    expect(await holderOf('k')).toBeUndefined()
  })

  it('a lease that is lost before its handover is confirmed withdraws the previous claim too (G6)', async () => {
    const world = createClientFixture({ localHandover: true })
    const { holder, given } = await withWaiters(world, { maxHoldMs: 500 })
    world.net.always('renew', { dropBefore: true })
    void holder.release()
    await world.clock.advance(500)
    expect(await given().release()).toEqual({ is: 'lost', reason: 'maxHold' })
    await world.clock.settle()
    expect(await world.readHolder('k')).toBeUndefined()
  })

  it('a lease that is released before it learns of a revoke frees the key (G6)', async () => {
    const world = createClientFixture({ localHandover: true })
    const { clock, memory } = world
    const { holder, given } = await withWaiters(world, {})
    await memory.revoke('k')
    void holder.release()
    await clock.advance(0)
    const released = track(given().release())
    await clock.advance(2 * ROUND_TRIP_MS)
    expect(released.value()).toEqual({ is: 'released' })
    expect((await memory.inspect('k'))?.state).toBe('free')
  })

  it.each([
    { force: false, outcome: { is: 'released' } },
    { force: true, outcome: { is: 'lost', reason: 'revoked' } },
  ])('a revoke (force: $force) before the handover stops the new holder too (G13)', async ({ force, outcome }) => {
    const world = createClientFixture({ localHandover: true })
    const { clock, memory } = world
    const { holder, given } = await withWaiters(world, {})
    await memory.revoke('k', { force })
    const released = track(holder.release())
    await clock.advance(ROUND_TRIP_MS)
    const lease = given()
    expect(released.value()).toEqual(outcome)
    expect([lease.held, lease.signal.aborted]).toEqual([!force, true])
    expect(await lease.release()).toEqual(outcome)
    await clock.advance(ROUND_TRIP_MS)
    expect((await memory.inspect('k'))?.state).toBe('free')
  })

  it('the token of a handover that never reaches the store is not issued again (G2)', async () => {
    const world = createClientFixture({ localHandover: true })
    const { clock, client, net } = world
    const { holder, given } = await withWaiters(world, {})
    net.always('renew', { dropBefore: true })
    net.always('withdraw', { dropBefore: true })
    void holder.release()
    await clock.advance(0)
    const lease = given()
    await clock.advance(TTL_MS)
    expect(lease.held).toBe(false)
    const next = await clock.advanceUntil(client({ ttlMs: TTL_MS }).acquire('k'))
    expect(next.token).toBeGreaterThan(lease.token)
  })

  it('detach sends a pending handover at once, so that adopt finds the claim', async () => {
    const world = createClientFixture({ localHandover: true })
    const { clock, client } = world
    const endOfTurn: (() => void)[] = []
    Object.assign(clock, { soon: (fn: () => void) => endOfTurn.push(fn) })
    const { holder, given } = await withWaiters(world, {})
    void holder.release()
    await clock.advance(0)
    const adopted = client({ ttlMs: TTL_MS }).adopt(given().detach())
    for (const fn of endOfTurn) fn()
    expect((await clock.advanceUntil(adopted)).token).toBe(holder.token + 1)
  })

  it('close waits until the handover of a detached lease has reached the store', async () => {
    const world = createClientFixture({ localHandover: true })
    const { clock, client, net } = world
    const { holder, leases, given } = await withWaiters(world, {})
    net.heal()
    net.next('renew', { dropBefore: 'error' }, { dropBefore: 'error' })
    void holder.release()
    await clock.advance(0)
    const grant = given().detach()
    const closing = track(leases.close())
    await clock.advance(1)
    expect(closing.state()).toBe('waiting')
    await clock.advance(200)
    expect(closing.state()).toBe('resolved')
    expect((await client({ ttlMs: TTL_MS }).adopt(grant)).held).toBe(true)
  })
})

it('a local handover whose report fails is reported again at once', async () => {
  const world = createClientFixture({ localHandover: true })
  const { holder } = await withWaiters(world, {})
  world.net.next('renew', { dropBefore: 'error' })
  void holder.release()
  await world.clock.advance(500)
  expect(world.net.callsOf('renew').map(({ state }) => state)).toEqual(['failed', 'answered'])
})
