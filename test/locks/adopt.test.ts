// `adopt` continues a lease from its grant alone, in the same process or in another one. It renews the lease first, so
// these tests disturb an adoption by adding faults to `renew`.
import { describe, expect, it } from 'vitest'
import { LeaseLostError, StoreError } from '../../src/index.js'
import { createClientFixture, track, watchSignal } from './fixture.js'

describe('adopt', () => {
  it('a grant that was sent as JSON is adopted with its key, token and claim, and is renewed', async () => {
    const { clock, net, client, readHolder } = createClientFixture()
    const original = await client({ prefix: 'p/' }).acquire('k', { ttlMs: 2_000, renew: false })
    await clock.advance(1_000)

    const adopted = await client({ prefix: 'p/' }).adopt(JSON.parse(JSON.stringify(original.grant)), { ttlMs: 2_000 })
    // remainingMs is a full TTL minus the margin of 200 ms.
    expect(adopted).toMatchObject({ key: 'k', token: original.token, held: true, remainingMs: 1_800 })
    expect(adopted.grant).toEqual(original.grant)

    await clock.advance(20_000)
    expect(original.held).toBe(false)
    expect(adopted.held).toBe(true)

    expect(await adopted.release()).toEqual({ is: 'released' })
    expect(await readHolder('p/k')).toBeUndefined()
    expect(net.callsOf('release')).toHaveLength(1)
  })

  it('a detached lease does not free the key, at its old deadline or when it is released (G5)', async () => {
    const { clock, net, client, readHolder } = createClientFixture()
    const original = await client().acquire('k', { ttlMs: 2_000, waitMs: 0 })
    // A lease that is lost with a renewal in flight withdraws its claim. After detach, that would end the adopted
    // lease.
    net.hang('renew')
    await clock.advance(1_100)
    expect(net.callsOf('renew').length).toBeGreaterThan(0)

    const grant = original.detach()
    net.heal()
    const adopted = await client().adopt(grant, { ttlMs: 2_000 })
    await clock.advance(20_000)
    expect(original.held).toBe(false)
    expect(original.signal.aborted).toBe(true)
    expect(adopted.held).toBe(true)
    expect(await readHolder('k')).toBe('process-1')

    expect(await original.release()).toEqual({ is: 'released' })
    await clock.advance(20_000)
    expect(adopted.held).toBe(true)
    expect(net.callsOf('withdraw')).toHaveLength(0)
    expect(net.callsOf('release')).toHaveLength(0)
    expect(() => original.detach()).toThrow(LeaseLostError)
  })

  it('the deadline of an adopted lease counts from when its renewal was sent', async () => {
    const { clock, net, client } = createClientFixture()
    const { grant } = await client().acquire('k', { ttlMs: 2_000, renew: false })
    net.next('renew', { delayAfterMs: 200 })

    const adopted = await clock.advanceUntil(client().adopt(grant, { ttlMs: 2_000 }))

    expect(adopted.remainingMs).toBe(1_600) // the TTL, minus 200 ms of margin and 200 ms of delay
  })

  it('adopt rejects with LeaseLostError if the lease was released, has expired or was taken over', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()

    const releasedLease = await leases.acquire('a')
    await releasedLease.release()
    await expect(leases.adopt(releasedLease.grant)).rejects.toMatchObject({ code: 'LEASE_LOST', reason: 'released' })

    const { grant } = await leases.acquire('b', { ttlMs: 1_000, renew: false })
    await clock.advance(1_000)
    await expect(client().adopt(grant)).rejects.toMatchObject({ code: 'LEASE_LOST', reason: 'expired' })

    await client().acquire('b')
    await expect(client().adopt(grant)).rejects.toBeInstanceOf(LeaseLostError)
  })

  it('adopt rejects with StoreError and leaves the lease alone if the store does not respond', async () => {
    const { clock, net, client, readHolder } = createClientFixture()
    const { grant } = await client().acquire('k')
    net.next('renew', { dropBefore: true })

    const adopting = track(client().adopt(grant, { callTimeoutMs: 2_000 }))
    await clock.advance(2_000)
    expect(adopting.error()).toBeInstanceOf(StoreError)

    await clock.advance(60_000)
    expect(net.callsOf('withdraw')).toHaveLength(0)
    expect(await readHolder('k')).toBe('process-1')
  })

  it('adopt rejects if the response arrives after the deadline', async () => {
    const { clock, net, client } = createClientFixture({ enforcesTimeouts: false })
    const { grant } = await client().acquire('k', { ttlMs: 60_000 })
    net.next('renew', { delayAfterMs: 950 }) // the adopted lease's deadline is at 900 ms

    const adopting = track(client().adopt(grant, { ttlMs: 1_000, marginMs: 100, renew: false, callTimeoutMs: 2_000 }))
    await clock.advance(950)

    expect(adopting.error()).toMatchObject({ code: 'LEASE_LOST', reason: 'deadline' })
  })

  it('an adopted lease aborts its signal when it is revoked', async () => {
    const { clock, memory, client } = createClientFixture()
    const { grant } = await client().acquire('k', { renew: false })
    const adopted = await client().adopt(grant, { ttlMs: 10_000 })
    const watcher = watchSignal(adopted, clock)

    await memory.revoke('k')
    await clock.advance(5_000) // until the next renewal

    expect(watcher).toMatchObject({ aborts: 1, reason: { reason: 'revoked' } })
  })

  it.each([
    ['grant', null],
    ['grant', 'k'],
    ['grant.key', { key: 5, token: 1, claim: 'c', holder: 'h' }],
    ['grant.key', { key: 'elsewhere', token: 1, claim: 'c', holder: 'h' }],
    ['grant.key', { key: 'p/', token: 1, claim: 'c', holder: 'h' }],
    ['grant.token', { key: 'p/k', token: 1.5, claim: 'c', holder: 'h' }],
    ['grant.token', { key: 'p/k', token: '1', claim: 'c', holder: 'h' }],
    ['grant.claim', { key: 'p/k', token: 1, claim: '', holder: 'h' }],
    ['holder', { key: 'p/k', token: 1, claim: 'c', holder: 7 }],
  ])('adopt rejects an invalid %s before anything is sent: %j', async (option, grant) => {
    const { net, client } = createClientFixture()

    const adopting = client({ prefix: 'p/' }).adopt(grant as never)

    await expect(adopting).rejects.toMatchObject({ code: 'INVALID_ARGUMENT', option })
    expect(net.calls).toEqual([])
  })

  it.each([{}, { prefix: 'p/' }])('with %j, adopt rejects a lease and advises passing lease.grant', async (options) => {
    const leases = createClientFixture().client(options)
    const lease = await leases.acquire('k')

    await expect(leases.adopt(lease as never)).rejects.toThrow('pass lease.grant')
  })

  it('adopt rejects with an unknown outcome if the store cannot tell whether it renewed the lease', async () => {
    const { memory, client, readHolder } = createClientFixture()
    const { grant } = await client().acquire('k')
    const cause = new StoreError('no majority answered', { outcome: 'unknown' })

    const adopting = client({ store: { ...memory, renew: async () => [{ is: 'unknown', cause }] } }).adopt(grant)

    await expect(adopting).rejects.toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown', cause })
    expect(await readHolder('k')).toBe('process-1')
  })
})
