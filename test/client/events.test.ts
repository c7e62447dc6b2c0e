// Events go to `onEvent` and to diagnostics channels. A failing listener does not affect leases (G9).
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { describe, expect, it } from 'vitest'
import { ClientContext } from '../../src/client/context.js'
import type { LeaseEvent, LeaseStore } from '../../src/index.js'
import { createClientFixture, track } from './fixture.js'

/** Listens to a channel for as long as a test needs it. */
async function on(type: string, run: (heard: unknown[]) => Promise<void>): Promise<void> {
  const heard: unknown[] = []
  const listener = (message: unknown) => void heard.push(message)
  subscribe(`holdfast:${type}`, listener)
  try {
    await run(heard)
  } finally {
    unsubscribe(`holdfast:${type}`, listener)
  }
}

describe('events', () => {
  it('the events of a lease arrive in order', async () => {
    const { clock, memory, client, events } = createClientFixture()
    await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 1_000 })
    const lease = await clock.advanceUntil(client().acquire('k', { ttlMs: 10_000 }))
    await clock.advance(5_000)
    await lease.release()
    expect(events).toEqual([
      { type: 'waiting', key: 'k', holder: 'other', remainingMs: 1_000 },
      { type: 'acquired', key: 'k', token: 2, waitedMs: 1_000 },
      { type: 'renewed', key: 'k', token: 2, remainingMs: 9_000 },
      { type: 'released', key: 'k', token: 2 },
    ])
  })

  it('a waiting caller emits `waiting` once', async () => {
    const { clock, client, eventsOfType: eventsOf } = createClientFixture()
    await client().acquire('k')
    const waiting = track(client().acquire('k', { waitMs: 10_000 }))
    await clock.advance(10_000)
    expect(waiting.state()).toBe('rejected')
    expect(eventsOf('waiting')).toHaveLength(1)
  })

  it('events reach the diagnostics channel of their type, also without onEvent', async () => {
    const { clock, client } = createClientFixture()
    await on('acquired', async (heard) => {
      const lease = await client({ onEvent: undefined }).acquire('k', { ttlMs: 1_000, renew: false })
      expect(heard).toEqual([{ type: 'acquired', key: 'k', token: lease.token, waitedMs: 0 }])
    })
    await on('lost', async (heard) => {
      await clock.advance(1_000)
      expect(heard).toEqual([{ type: 'lost', key: 'k', token: 1, reason: 'deadline' }])
    })
  })

  it.each([
    [
      'throws',
      () => {
        throw new Error('mine')
      },
    ],
    ['rejects', async () => Promise.reject(new Error('mine'))],
  ])('a listener that %s is reported on a channel and does not affect the lease', async (_, fail) => {
    const { clock, net, client } = createClientFixture()
    const seen: string[] = []
    const onEvent = (event: LeaseEvent) => {
      seen.push(event.type)
      return fail()
    }
    await on('callback-failed', async (heard) => {
      const leases = client({ onEvent })
      net.next('renew', { fail: new Error('down') })
      const lease = await leases.acquire('k', { ttlMs: 1_000 })
      const next = track(leases.acquire('k'))
      await clock.advance(5_000)
      expect(lease.held).toBe(true)
      await lease.release()
      await clock.settle()
      expect(next.value().held).toBe(true)
      expect(seen).toContain('renewal-failed')
      expect(heard).toHaveLength(seen.length)
      expect(heard[0]).toMatchObject({ callback: 'onEvent', cause: { message: 'mine' } })
    })
  })

  it('a watch that throws because its wait has ended is not reported as failed', async () => {
    const { clock, memory, client, eventsOfType: eventsOf } = createClientFixture()
    await client().acquire('k')
    let aborts = 0
    const watch: LeaseStore['watch'] = async function* (_key, { signal }) {
      yield await new Promise<never>((_, reject) => signal.addEventListener('abort', () => reject(++aborts)))
    }
    const waiting = track(client({ store: { ...memory, watch } }).acquire('k', { waitMs: 1_000 }))
    await clock.advance(5_000)
    expect(waiting.error()).toMatchObject({ code: 'LEASE_HELD' })
    expect([aborts, eventsOf('watch-failed')]).toEqual([1, []])
  })

  it('a timer of the client that throws is reported as an event', async () => {
    const { clock, memory, events } = createClientFixture()
    const { alarms } = new ClientContext({ store: memory, clock, onEvent: (event) => events.push(event) })
    const cause = new Error('mine')
    alarms.setTimer(10, () => {
      throw cause
    })
    await clock.advance(10)
    expect(events).toEqual([{ type: 'callback-failed', callback: 'timer', cause }])
  })
})
