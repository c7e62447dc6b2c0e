// `adopt` continues a lease from its grant alone, in the same process or in another one.
import { describe, expect, it } from 'vitest'
import { LeaseLostError, StoreError } from '../../src/index.js'
import { createClientFixture, track, watchSignal } from './fixture.js'

describe('adopt', () => {
  it('a grant that travelled as JSON is adopted with its key, token and claim, and is renewed', async () => {
    const { clock, net, client, readHolder: holder } = createClientFixture()
    const given = await client({ prefix: 'p/' }).acquire('k', { ttlMs: 2_000, renew: false })
    await clock.advance(1_000)
    const lease = await client({ prefix: 'p/' }).adopt(JSON.parse(JSON.stringify(given.grant)), { ttlMs: 2_000 })
    expect(lease).toMatchObject({ key: 'k', token: given.token, held: true, remainingMs: 1_800 })
    expect(lease.grant).toEqual(given.grant)
    await clock.advance(20_000)
    expect([given.held, lease.held]).toEqual([false, true])
    expect(await lease.release()).toEqual({ is: 'released' })
    expect(await holder('p/k')).toBeUndefined()
    expect(net.callsOf('release')).toHaveLength(1)
  })

  it('a detached lease sends nothing, at its deadline or at its release (G5)', async () => {
    const { clock, net, client, readHolder: holder } = createClientFixture()
    const given = await client().acquire('k', { ttlMs: 2_000, waitMs: 0 })
    net.hang('renew')
    await clock.advance(1_100)
    expect(net.callsOf('renew').length).toBeGreaterThan(0)
    const grant = given.detach()
    net.heal()
    const lease = await client().adopt(grant, { ttlMs: 2_000 })
    await clock.advance(20_000)
    expect([given.held, given.signal.aborted, lease.held, await holder('k')]).toEqual([false, true, true, 'process-1'])
    expect(await given.release()).toEqual({ is: 'released' })
    await clock.advance(20_000)
    expect([lease.held, net.callsOf('withdraw').length, net.callsOf('release').length]).toEqual([true, 0, 0])
    expect(() => given.detach()).toThrow(LeaseLostError)
  })

  it('the deadline of an adopted lease counts from when its renewal was sent', async () => {
    const { clock, net, client } = createClientFixture()
    const { grant } = await client().acquire('k', { ttlMs: 2_000, renew: false })
    net.next('renew', { delayAfterMs: 200 })
    const lease = await clock.advanceUntil(client().adopt(grant, { ttlMs: 2_000 }))
    expect(lease.remainingMs).toBe(1_600)
  })

  it('adopt rejects with the reason if the lease has ended', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const released = await leases.acquire('a')
    await released.release()
    await expect(leases.adopt(released.grant)).rejects.toMatchObject({ code: 'LEASE_LOST', reason: 'released' })
    const { grant } = await leases.acquire('b', { ttlMs: 1_000, renew: false })
    await clock.advance(1_000)
    await expect(client().adopt(grant)).rejects.toMatchObject({ code: 'LEASE_LOST', reason: 'expired' })
    await client().acquire('b')
    await expect(client().adopt(grant)).rejects.toBeInstanceOf(LeaseLostError)
  })

  it('adopt rejects with StoreError and leaves the lease alone if the store does not answer', async () => {
    const { clock, net, client, readHolder: holder } = createClientFixture()
    const { grant } = await client().acquire('k')
    net.next('renew', { dropBefore: true })
    const adopting = track(client().adopt(grant, { callTimeoutMs: 2_000 }))
    await clock.advance(2_000)
    expect(adopting.error()).toBeInstanceOf(StoreError)
    await clock.advance(60_000)
    expect([net.callsOf('withdraw').length, await holder('k')]).toEqual([0, 'process-1'])
  })

  it('adopt rejects if the answer arrives after the deadline', async () => {
    const { clock, net, client } = createClientFixture({ enforcesTimeouts: false })
    const { grant } = await client().acquire('k', { ttlMs: 60_000 })
    net.next('renew', { delayAfterMs: 950 })
    const adopting = track(client().adopt(grant, { ttlMs: 1_000, marginMs: 100, renew: false, callTimeoutMs: 2_000 }))
    await clock.advance(950)
    expect(adopting.error()).toMatchObject({ code: 'LEASE_LOST', reason: 'deadline' })
  })

  it('an adopted lease aborts its signal when it is revoked', async () => {
    const { clock, memory, client } = createClientFixture()
    const { grant } = await client().acquire('k', { renew: false })
    const lease = await client().adopt(grant, { ttlMs: 10_000 })
    const seen = watchSignal(lease, clock)
    await memory.revoke('k')
    await clock.advance(5_000)
    expect(seen).toMatchObject({ aborts: 1, reason: { reason: 'revoked' } })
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
  ])('adopt refuses a bad %s before anything is sent', async (option, grant) => {
    const { net, client } = createClientFixture()
    const adopting = client({ prefix: 'p/' }).adopt(grant as never)
    await expect(adopting).rejects.toMatchObject({ code: 'INVALID_ARGUMENT', option })
    expect(net.calls).toEqual([])
  })

  it.each([{}, { prefix: 'p/' }])('adopt advises passing lease.grant in place of a lease, with %j', async (options) => {
    const leases = createClientFixture().client(options)
    await expect(leases.adopt((await leases.acquire('k')) as never)).rejects.toThrow('pass lease.grant')
  })

  it('adopt rejects with an unknown outcome if the store cannot tell whether it renewed the lease', async () => {
    const { memory, client, readHolder: holder } = createClientFixture()
    const { grant } = await client().acquire('k')
    const cause = new StoreError('no majority answered', { outcome: 'unknown' })
    const adopting = client({ store: { ...memory, renew: async () => [{ is: 'unknown', cause }] } }).adopt(grant)
    await expect(adopting).rejects.toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown', cause })
    expect(await holder('k')).toBe('process-1')
  })
})
