// A local handover gives a key to the next waiter of the same client before the store knows. The new lease has the next
// token and, until the store confirms it, the previous lease's deadline.
//
// The new lease's first renewal reports the handover to the store, so these tests disturb it with faults on `renew`.
import { describe, expect, it } from 'vitest'
import type { AcquireOptions, Lease, Leases } from '../../src/index.js'
import { type ClientFixture, createClientFixture, type TrackedPromise, track } from './fixture.js'

const TTL_MS = 30_000
const ROUND_TRIP_MS = 40

interface HeldKey {
  readonly leases: Leases
  /** The lease whose release starts the handover. */
  readonly lease: Lease
  readonly waiters: readonly TrackedPromise<Lease>[]
  /** The lease of the waiter at this position, by default the first. Throws if that waiter has no lease yet. */
  getWaiterLease(position?: number): Lease
}

/**
 * Makes a client hold the key `k`, with one waiter for each of `waiterOptions`. Afterwards, the response to every
 * acquire, renewal and release takes `ROUND_TRIP_MS`.
 */
async function holdWithWaiters(fixture: ClientFixture, ...waiterOptions: AcquireOptions[]): Promise<HeldKey> {
  const { clock, client, net } = fixture
  const leases = client({ ttlMs: TTL_MS })

  // A grant allows local handovers only for callers that are already waiting, so they queue behind an earlier lease.
  const earlierLease = await clock.advanceUntil(leases.acquire('k'))
  const acquiring = leases.acquire('k')
  const waiters = waiterOptions.map((options) => track(leases.acquire('k', options)))
  await earlierLease.release()
  const lease = await clock.advanceUntil(acquiring)

  for (const operation of ['acquire', 'renew', 'release'] as const)
    net.always(operation, { delayAfterMs: ROUND_TRIP_MS })

  const getWaiterLease = (position = 0) => {
    const waiter = waiters[position]
    if (waiter === undefined) throw new Error(`no waiter at position ${position}`)
    return waiter.value()
  }
  return { leases, lease, waiters, getWaiterLease }
}

describe('local handover', () => {
  it('the next waiter immediately gets the next token, and the release resolves when the store confirms (G2)', async () => {
    const fixture = createClientFixture({ localHandover: true })
    const { clock, memory, net } = fixture
    const { lease, getWaiterLease } = await holdWithWaiters(fixture, {})

    const releasing = track(lease.release())
    await clock.advance(0)
    const nextLease = getWaiterLease()
    expect(nextLease.token).toBe(lease.token + 1)
    expect(nextLease.held).toBe(true)
    expect(releasing.state()).toBe('waiting')

    await clock.advance(ROUND_TRIP_MS)
    expect(releasing.value()).toEqual({ is: 'released' })
    expect(net.callsOf('renew')).toHaveLength(1)
    expect(await memory.inspect('k')).toMatchObject({ claim: nextLease.grant.claim, token: nextLease.token })
    const [oldClaimRenewal] = await memory.renew([{ key: 'k', claim: lease.grant.claim, ttlMs: 1 }])
    expect(oldClaimRenewal).toMatchObject({ is: 'lost' })
  })

  it('the new lease keeps the old deadline until the store confirms the handover (G5)', async () => {
    const fixture = createClientFixture({ localHandover: true })
    const { clock, net } = fixture
    const { lease, getWaiterLease } = await holdWithWaiters(fixture, {})
    await clock.advance(200)
    const oldRemainingMs = lease.remainingMs

    net.always('renew', { dropBefore: true })
    void lease.release()
    await clock.advance(0)
    const nextLease = getWaiterLease()
    expect(nextLease.remainingMs).toBeLessThanOrEqual(oldRemainingMs)

    // advanceUntil throws if the confirmation never extends the deadline.
    net.heal()
    await clock.advanceUntil(() => nextLease.remainingMs > oldRemainingMs)
  })

  it('only callers that were waiting at the grant go ahead of another process', async () => {
    const fixture = createClientFixture({ localHandover: true })
    const { clock, client } = fixture
    const { lease, leases, getWaiterLease } = await holdWithWaiters(fixture, {}, {})
    const lateLocalWaiter = track(leases.acquire('k'))
    const remoteWaiter = track(client({ ttlMs: TTL_MS }).acquire('k'))
    await clock.advance(ROUND_TRIP_MS)
    const nextHolders: string[] = []
    const releaseAndLogNextHolder = async (heldLease: Lease) => {
      void heldLease.release()
      await clock.advance(2 * ROUND_TRIP_MS)
      nextHolders.push(remoteWaiter.state() === 'resolved' ? 'remote' : 'local')
    }

    await releaseAndLogNextHolder(lease)
    await releaseAndLogNextHolder(getWaiterLease(0))
    await releaseAndLogNextHolder(getWaiterLease(1))

    expect(nextHolders).toEqual(['local', 'local', 'remote'])
    expect(lateLocalWaiter.state()).toBe('waiting')
  })

  it.each<[string, AcquireOptions, number]>([
    ['the previous lease was held for more than 250 ms', {}, 300],
    ['the next lease is renewed manually', { renew: false }, 0],
    ['the next lease has meta', { meta: { for: 'people' } }, 0],
    ['the next lease has minHoldMs', { minHoldMs: 1_000 }, 0],
    ['the next lease has a shorter TTL', { ttlMs: TTL_MS / 2, marginMs: TTL_MS / 10 }, 0],
    ['the next lease has a much longer TTL', { ttlMs: 2 * TTL_MS }, 0],
    ['the next lease has a smaller margin', { marginMs: 100 }, 0],
    ['the next lease has a limit', { limit: 2 }, 0],
  ])('the handover goes through the store if %s', async (_, waiterOptions, heldMs) => {
    const fixture = createClientFixture({ localHandover: true })
    const { clock, net } = fixture
    const { lease, waiters, getWaiterLease } = await holdWithWaiters(fixture, waiterOptions)
    await clock.advance(heldMs)
    const acquiresBefore = net.callsOf('acquire').length

    void lease.release()
    await clock.advance(1)
    expect(waiters[0]?.state()).toBe('waiting')
    expect(net.callsOf('acquire')).toHaveLength(acquiresBefore + 1)

    await clock.advance(ROUND_TRIP_MS)
    expect(getWaiterLease().held).toBe(true)
  })

  it('the handover goes through the store while a renewal is in flight (G6)', async () => {
    const fixture = createClientFixture({ localHandover: true })
    const { clock, net } = fixture
    const { lease } = await holdWithWaiters(fixture, {})
    const renewing = lease.renew().catch(() => {})
    await clock.advance(1)
    const acquiresBefore = net.callsOf('acquire').length

    void lease.release()
    await clock.advance(1)

    expect(net.callsOf('acquire')).toHaveLength(acquiresBefore + 1)
    await clock.advanceUntil(renewing)
  })

  it('a local handover whose response is lost is reported again, and the store applies it once (G3)', async () => {
    const fixture = createClientFixture({ localHandover: true })
    const { clock, memory, net } = fixture
    const { lease, getWaiterLease } = await holdWithWaiters(fixture, {})
    const changesBefore = (await memory.inspect('k'))?.changes ?? 0

    net.next('renew', { dropAfter: true })
    const releasing = track(lease.release())
    await clock.advanceUntil(() => net.callsOf('renew').length === 2)
    await clock.advance(ROUND_TRIP_MS)

    // The release resolved when the first report timed out, before the retry was confirmed.
    expect(releasing.value()).toMatchObject({ is: 'unknown' })
    const nextLease = getWaiterLease()
    expect(await memory.inspect('k')).toMatchObject({ token: nextLease.token, changes: changesBefore + 1 })
    expect(await clock.advanceUntil(nextLease.release())).toEqual({ is: 'released' })
  })

  it('once its handover is confirmed, a lease that is released before its renewal is sent is not renewed', async () => {
    const fixture = createClientFixture({ localHandover: true })
    const { clock, net } = fixture
    const { lease, getWaiterLease } = await holdWithWaiters(fixture, {})
    await clock.advanceUntil(lease.release())
    const nextLease = getWaiterLease()
    const callsBefore = net.calls.length

    // Renewals are sent in batches, so this one is still queued when the lease is released.
    track(nextLease.renew())
    await clock.advanceUntil(nextLease.release())

    expect(net.calls.slice(callsBefore).map(({ operation }) => operation)).toEqual(['release'])
  })

  it('a lease that is released before its handover is confirmed frees the key afterwards', async () => {
    const fixture = createClientFixture({ localHandover: true })
    const { clock, memory } = fixture
    const { lease, getWaiterLease } = await holdWithWaiters(fixture, {})

    const firstRelease = track(lease.release())
    await clock.advance(0)
    const secondRelease = track(getWaiterLease().release())
    await clock.advance(2 * ROUND_TRIP_MS)

    expect(firstRelease.value()).toEqual({ is: 'released' })
    expect(secondRelease.value()).toEqual({ is: 'released' })
    expect((await memory.inspect('k'))?.state).toBe('free')
  })

  it('a lease that is released before its handover is sent frees the key afterwards', async () => {
    const fixture = createClientFixture({ localHandover: true })
    const { clock, memory } = fixture
    // The client sends renewals from `clock.soon`. Collecting those callbacks holds back the report of the handover.
    const deferredCallbacks: (() => void)[] = []
    Object.assign(clock, { soon: (callback: () => void) => deferredCallbacks.push(callback) })
    const { lease, getWaiterLease } = await holdWithWaiters(fixture, {})

    const firstRelease = track(lease.release())
    await clock.advance(0)
    const secondRelease = track(getWaiterLease().release())
    for (const callback of deferredCallbacks) callback()
    await clock.advance(2 * ROUND_TRIP_MS)

    expect(firstRelease.value()).toEqual({ is: 'released' })
    expect(secondRelease.value()).toEqual({ is: 'released' })
    expect((await memory.inspect('k'))?.state).toBe('free')
  })

  it('if the handover never reaches the store, releasing the new lease withdraws both claims (G6)', async () => {
    const fixture = createClientFixture({ localHandover: true })
    const { clock, net, readHolder } = fixture
    const { lease, getWaiterLease } = await holdWithWaiters(fixture, {})
    net.always('renew', { dropBefore: true })
    void lease.release()
    await clock.advance(0)

    const releasing = track(getWaiterLease().release())
    await clock.advanceUntil(() => releasing.state() !== 'waiting')
    expect(releasing.value()).toMatchObject({ is: 'unknown' })

    await clock.advance(1_000)
    expect(await readHolder('k')).toBeUndefined()
    const withdrawnClaims = net.callsOf('withdraw').map(({ request }) => request.claim)
    expect(withdrawnClaims).toEqual([lease.grant.claim, getWaiterLease().grant.claim])
  })

  it('a lease that is lost before its handover is confirmed withdraws the previous claim too (G6)', async () => {
    const fixture = createClientFixture({ localHandover: true })
    const { clock, net, readHolder } = fixture
    const { lease, getWaiterLease } = await holdWithWaiters(fixture, { maxHoldMs: 500 })
    net.always('renew', { dropBefore: true })

    void lease.release()
    await clock.advance(500)
    expect(await getWaiterLease().release()).toEqual({ is: 'lost', reason: 'maxHold' })

    await clock.settle()
    expect(await readHolder('k')).toBeUndefined()
  })

  it('a handed-over lease that is released before it learns of a revoke frees the key (G6)', async () => {
    const fixture = createClientFixture({ localHandover: true })
    const { clock, memory } = fixture
    const { lease, getWaiterLease } = await holdWithWaiters(fixture, {})
    await memory.revoke('k')

    void lease.release()
    await clock.advance(0)
    const releasing = track(getWaiterLease().release())
    await clock.advance(2 * ROUND_TRIP_MS)

    expect(releasing.value()).toEqual({ is: 'released' })
    expect((await memory.inspect('k'))?.state).toBe('free')
  })

  it.each([
    { force: false, outcome: { is: 'released' } },
    { force: true, outcome: { is: 'lost', reason: 'revoked' } },
  ])('a revoke (force: $force) before the handover stops the new holder too (G13)', async ({ force, outcome }) => {
    const fixture = createClientFixture({ localHandover: true })
    const { clock, memory } = fixture
    const { lease, getWaiterLease } = await holdWithWaiters(fixture, {})
    await memory.revoke('k', { force })

    const releasing = track(lease.release())
    await clock.advance(ROUND_TRIP_MS)
    const nextLease = getWaiterLease()
    expect(releasing.value()).toEqual(outcome)
    expect(nextLease.held).toBe(!force)
    expect(nextLease.signal.aborted).toBe(true)

    expect(await nextLease.release()).toEqual(outcome)
    await clock.advance(ROUND_TRIP_MS)
    expect((await memory.inspect('k'))?.state).toBe('free')
  })

  it('the token of a handover that never reaches the store is not issued again (G2)', async () => {
    const fixture = createClientFixture({ localHandover: true })
    const { clock, client, net } = fixture
    const { lease, getWaiterLease } = await holdWithWaiters(fixture, {})
    net.always('renew', { dropBefore: true })
    net.always('withdraw', { dropBefore: true })

    void lease.release()
    await clock.advance(0)
    const unreportedLease = getWaiterLease()
    await clock.advance(TTL_MS)
    expect(unreportedLease.held).toBe(false)

    const remoteLease = await clock.advanceUntil(client({ ttlMs: TTL_MS }).acquire('k'))
    expect(remoteLease.token).toBeGreaterThan(unreportedLease.token)
  })

  it('detach sends a pending handover immediately, so that adopt finds the claim', async () => {
    const fixture = createClientFixture({ localHandover: true })
    const { clock, client } = fixture
    // The client sends renewals from `clock.soon`. Collecting those callbacks holds back the report of the handover.
    const deferredCallbacks: (() => void)[] = []
    Object.assign(clock, { soon: (callback: () => void) => deferredCallbacks.push(callback) })
    const { lease, getWaiterLease } = await holdWithWaiters(fixture, {})
    void lease.release()
    await clock.advance(0)

    const adopting = client({ ttlMs: TTL_MS }).adopt(getWaiterLease().detach())
    for (const callback of deferredCallbacks) callback()

    expect((await clock.advanceUntil(adopting)).token).toBe(lease.token + 1)
  })

  it('close waits until the handover of a detached lease has reached the store', async () => {
    const fixture = createClientFixture({ localHandover: true })
    const { clock, client, net } = fixture
    const { lease, leases, getWaiterLease } = await holdWithWaiters(fixture, {})
    net.heal() // removes the delays
    // The first report and the one from detach fail. The client retries after 100 ms.
    net.next('renew', { dropBefore: 'error' }, { dropBefore: 'error' })
    void lease.release()
    await clock.advance(0)
    const grant = getWaiterLease().detach()

    const closing = track(leases.close())
    await clock.advance(1)
    expect(closing.state()).toBe('waiting')

    await clock.advance(200)
    expect(closing.state()).toBe('resolved')
    expect((await client({ ttlMs: TTL_MS }).adopt(grant)).held).toBe(true)
  })
})

it('a local handover whose report fails is reported again within 500 ms, not at the next regular renewal', async () => {
  const fixture = createClientFixture({ localHandover: true })
  const { clock, net } = fixture
  const { lease } = await holdWithWaiters(fixture, {})
  net.next('renew', { dropBefore: 'error' })

  void lease.release()
  await clock.advance(500)

  expect(net.callsOf('renew').map(({ state }) => state)).toEqual(['failed', 'answered'])
})
