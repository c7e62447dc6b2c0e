// A lease is fully usable in the same turn of the event loop in which it is granted. These tests therefore use each
// lease directly after `await acquire`, without advancing the clock first.
import { describe, expect, it } from 'vitest'
import type { ReleaseOutcome } from '../../src/index.js'
import { createClientFixture, createGate, track, watchSignal } from './fixture.js'

describe('immediately after the grant', () => {
  it("a new lease's signal follows the caller's signal, whether it is read before or after the abort (G9)", async () => {
    const { client } = createClientFixture()
    const leases = client()

    const firstController = new AbortController()
    const lease = await leases.acquire('k', { signal: firstController.signal })
    firstController.abort('stop')
    expect(lease.signal.aborted).toBe(true)
    expect(lease.signal.reason).toBe('stop')

    const secondController = new AbortController()
    const { signal: signalReadEarlier } = await leases.acquire('other', { signal: secondController.signal })
    secondController.abort('stop')
    expect(signalReadEarlier.aborted).toBe(true)
    expect(signalReadEarlier.reason).toBe('stop')
  })

  it('close aborts the signal of a new lease and waits for its release (G12)', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k')

    const closing = track(leases.close())
    await clock.settle()
    expect(lease.signal.aborted).toBe(true)
    expect(closing.state()).toBe('waiting')

    await lease.release()
    await clock.settle()
    expect(closing.state()).toBe('resolved')
  })

  it('close waits for the response to the release of a new lease (G12)', async () => {
    const { clock, memory, client } = createClientFixture()
    const releaseResponse = createGate<ReleaseOutcome>()
    const leases = client({ store: { ...memory, release: () => releaseResponse.promise } })
    const lease = await leases.acquire('k')

    const releasing = track(lease.release())
    const closing = track(leases.close())
    await clock.settle()
    expect(releasing.state()).toBe('waiting')
    expect(closing.state()).toBe('waiting')

    releaseResponse.open({ is: 'released' })
    await clock.settle()
    expect(releasing.value()).toEqual({ is: 'released' })
    expect(closing.state()).toBe('resolved')
  })

  it('close does not wait for the minHoldMs of a released lease', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', { minHoldMs: 1_000 })
    expect(await lease.release()).toEqual({ is: 'released' })

    const closing = track(leases.close())
    await clock.settle()

    expect(closing.state()).toBe('resolved')
  })

  it('renewing and releasing a new lease leaves no timer that keeps the process alive (G9)', async () => {
    const { clock, client } = createClientFixture()
    const lease = await client().acquire('k')

    const renewing = track(lease.renew())
    const releasing = track(lease.release())
    await clock.advance(100)

    expect(renewing.state()).not.toBe('waiting')
    expect(releasing.state()).toBe('resolved')
    expect(clock.keepsAlive).toBe(false)
  })

  it('releasing new leases does not stop another lease from noticing machine sleep (G5)', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const lease = await leases.acquire('k', { ttlMs: 60_000 })
    const watcher = watchSignal(lease, clock)

    for (const key of ['a', 'b']) await (await leases.acquire(key)).release()
    await clock.advance(1_000)
    clock.sleep(120_000)
    await clock.advance(300) // the client checks the clocks every 250 ms

    expect(watcher.aborts).toBe(1)
  })

  it('release reports the loss if the caller blocked the event loop past the TTL (G5)', async () => {
    const { clock, client } = createClientFixture()
    const lease = await client().acquire('k', { ttlMs: 1_000 })

    clock.block(2_000)

    expect(lease.held).toBe(false)
    expect(await lease.release()).toEqual({ is: 'lost', reason: 'deadline' })
  })
})

it('a lease ends at its deadline even if its holder never reads it (G5)', async () => {
  const { clock, client, eventsOfType } = createClientFixture()
  await client().acquire('k', { ttlMs: 1_000, renew: false })

  await clock.advance(1_000)

  expect(eventsOfType('lost')).toMatchObject([{ key: 'k', reason: 'deadline' }])
})
