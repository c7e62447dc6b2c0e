// A release must check for unanswered acquires before it is sent. While the release is in flight, a delayed acquire can
// arrive after the expiry, be granted again, and be answered.
import { describe, expect, it } from 'vitest'
import { createClientFixture } from './fixture.js'

describe('a release while an acquire of its claim is in flight', () => {
  it('the claim is withdrawn even if the delayed acquire is answered before the release (G6)', async () => {
    const { clock, net, client } = createClientFixture({ enforcesTimeouts: false })
    const options = { ttlMs: 10_000, marginMs: 100, callTimeoutMs: 3_000, renew: false }
    net.next('acquire', { delayBeforeMs: 13_500 }) // sent at 0 s, times out at 3 s, arrives after the expiry
    const lease = await clock.advanceUntil(client().acquire('k', options))
    await clock.advance(9_850)
    expect(lease.held).toBe(true) // until 12.9 s; the store keeps the key until 13 s
    net.next('release', { delayBeforeMs: 500, delayAfterMs: 500 })
    expect(await clock.advanceUntil(lease.release())).toEqual({ is: 'lost', reason: 'expired' })
    const [late] = net.callsOf('acquire')
    expect(late).toMatchObject({ applied: 1 })
    await clock.advance(100)
    expect(await net.inspect('k')).toMatchObject({ state: 'free', token: 2 })
    expect(net.callsOf('withdraw')).toHaveLength(1)
  })
})
