// @module-tag isolated
// Events go to `onEvent` and to diagnostics channels. A failing listener does not affect leases (G9).
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { describe, expect, it } from 'vitest'
import type { LeaseEvent, LeaseStore } from '../../src/index.js'
import { LocksContext } from '../../src/locks/context.js'
import { captureWarningsWithCode } from '../core/expected-warnings.js'
import { createClientFixture, track } from './fixture.js'

/** Collects the messages of an event type's diagnostics channel while `run` is running. */
async function withChannel(eventType: string, run: (messages: unknown[]) => Promise<void>): Promise<void> {
  const messages: unknown[] = []
  const listener = (message: unknown) => void messages.push(message)
  subscribe(`holdfast:${eventType}`, listener)
  try {
    await run(messages)
  } finally {
    unsubscribe(`holdfast:${eventType}`, listener)
  }
}

describe('events', () => {
  it('the events of a lease arrive in order', async () => {
    const { clock, memory, client, events } = createClientFixture()
    await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 1_000 })

    const lease = await clock.advanceUntil(client().acquire('k', { ttlMs: 10_000 }))
    await clock.advance(5_000) // one renewal interval
    await lease.release()

    expect(events).toEqual([
      { type: 'waiting', key: 'k', holder: 'other', remainingMs: 1_000 },
      { type: 'acquired', key: 'k', token: 2, waitedMs: 1_000 },
      { type: 'renewed', key: 'k', token: 2, remainingMs: 9_000 },
      { type: 'released', key: 'k', token: 2 },
    ])
  })

  it('a caller that is refused many times emits `waiting` only once', async () => {
    const { clock, client, eventsOfType } = createClientFixture()
    await client().acquire('k')

    const acquiring = track(client().acquire('k', { waitMs: 10_000 }))
    await clock.advance(10_000)

    expect(acquiring.state()).toBe('rejected')
    expect(eventsOfType('waiting')).toHaveLength(1)
  })

  it('events reach the diagnostics channel of their type, even without onEvent', async () => {
    const { clock, client } = createClientFixture()

    await withChannel('acquired', async (messages) => {
      const lease = await client({ onEvent: undefined }).acquire('k', { ttlMs: 1_000, renew: false })
      expect(messages).toEqual([{ type: 'acquired', key: 'k', token: lease.token, waitedMs: 0 }])
    })

    await withChannel('lost', async (messages) => {
      await clock.advance(1_000)
      expect(messages).toEqual([{ type: 'lost', key: 'k', token: 1, reason: 'deadline' }])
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
  ])('a listener that %s is logged and reported on a channel, and does not affect the lease', async (_, fail) => {
    const warnings = captureWarningsWithCode('HOLDFAST_LISTENER_FAILED')
    const { clock, net, client } = createClientFixture()
    const eventTypes: string[] = []
    const onEvent = (event: LeaseEvent) => {
      eventTypes.push(event.type)
      return fail()
    }

    await withChannel('callback-failed', async (failures) => {
      // The listener fails during a grant, a failed renewal, successful renewals and a handover.
      const leases = client({ onEvent })
      net.next('renew', { fail: new Error('down') })
      const lease = await leases.acquire('k', { ttlMs: 1_000 })
      const waiter = track(leases.acquire('k'))
      await clock.advance(5_000)
      expect(lease.held).toBe(true)

      await lease.release()
      await clock.settle()
      expect(waiter.value().held).toBe(true)

      expect(eventTypes).toContain('renewal-failed')
      expect(failures).toHaveLength(eventTypes.length)
      expect(failures[0]).toMatchObject({ callback: 'onEvent', cause: { message: 'mine' } })
    })
    // Once for each type of event.
    expect(warnings).toEqual(
      [...new Set(eventTypes)].map(
        (type) => `the onEvent listener failed on the event "${type}": mine. Fix the listener.`,
      ),
    )
  })

  it("a store's watch that throws because the wait has ended emits no watch-failed event", async () => {
    const { clock, memory, client, eventsOfType } = createClientFixture()
    await client().acquire('k')
    let watchAborts = 0
    const watch: LeaseStore['watch'] = async function* (_key, { signal }) {
      yield await new Promise<never>((_, reject) => signal.addEventListener('abort', () => reject(++watchAborts)))
    }

    const acquiring = track(client({ store: { ...memory, watch } }).acquire('k', { waitMs: 1_000 }))
    await clock.advance(5_000)

    expect(acquiring.error()).toMatchObject({ code: 'LEASE_HELD' })
    expect(watchAborts).toBe(1)
    expect(eventsOfType('watch-failed')).toEqual([])
  })

  it("an error in one of the client's timers is reported as a callback-failed event", async () => {
    const { clock, memory, events } = createClientFixture()
    const { alarms } = new LocksContext({ store: memory, clock, onEvent: (event) => events.push(event) })
    const cause = new Error('mine')

    alarms.setTimer(10, () => {
      throw cause
    })
    await clock.advance(10)

    expect(events).toEqual([{ type: 'callback-failed', callback: 'timer', cause }])
  })
})
