// A release must check for unanswered acquires before it is sent. While the release is in flight, a delayed acquire can
// arrive after the expiry, be granted again, and be answered. A later check would miss it and leave an orphaned lease.
import { describe, expect, it } from 'vitest'
import { createClientFixture } from './fixture.js'

describe('a release while an acquire of its claim is in flight', () => {
  // Network delays force this order:
  //    0     s  The first acquire request is sent, and is delayed.
  //    3     s  It times out, and its retry is granted. The deadline is at 12.9 s, and the expiry at 13 s.
  //   12.85  s  The release is sent.
  //   13.35  s  The release reaches the store, where the lease has expired.
  //   13.5   s  The first request reaches the store, is granted with token 2, and is answered.
  //   13.85  s  The response to the release arrives.
  it('a release withdraws the claim even if a delayed acquire is answered before the release is (G6)', async () => {
    const { clock, net, client } = createClientFixture({ enforcesTimeouts: false })
    const options = { ttlMs: 10_000, marginMs: 100, callTimeoutMs: 3_000, renew: false }
    net.next('acquire', { delayBeforeMs: 13_500 })
    const lease = await clock.advanceUntil(client().acquire('k', options))
    await clock.advance(9_850)
    expect(lease.held).toBe(true)

    net.next('release', { delayBeforeMs: 500, delayAfterMs: 500 })
    expect(await clock.advanceUntil(lease.release())).toEqual({ is: 'lost', reason: 'expired' })
    const [delayedAcquire] = net.callsOf('acquire')
    expect(delayedAcquire).toMatchObject({ applied: 1 })

    await clock.advance(100)
    expect(await net.inspect('k')).toMatchObject({ state: 'free', token: 2 })
    expect(net.callsOf('withdraw')).toHaveLength(1)
  })
})
