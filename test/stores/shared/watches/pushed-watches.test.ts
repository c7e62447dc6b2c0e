// @module-tag unit
// `PushedWatches` delivers the wake-ups that Redis and Postgres publish to waiters. These tests run in virtual time
// with a fake connection, on which they fail subscriptions and deliver messages.
//
// The message `!a` wakes the claim `a`, and `*k` says that the key `k` is free. A probe is delivered only if the test
// does so. Otherwise the connection counts as half-open, and is replaced within 10 seconds.
import { describe, expect, it } from 'vitest'
import {
  type PushEvents,
  PushedWatches,
  type PushedWatchesOptions,
} from '../../../../src/stores/shared/watches/pushed-watches.js'
import { seededRandom, VirtualClock } from '../../../../src/testing/index.js'

interface FakeConnection {
  readonly events: PushEvents
  /** The channel of each attempt to subscribe, including those that failed. */
  readonly subscribeCalls: string[]
  readonly unsubscribeCalls: string[]
  closed: boolean
}

/** A claim that is queued on the server listens on the channel "inbox". Any other listens on the channel of its key. */
function setUp(options: Partial<PushedWatchesOptions> = {}) {
  const clock = new VirtualClock()
  const connections: FakeConnection[] = []
  /** The claims that have asked the server for a `*key` message. */
  const registeredClaims: string[] = []
  const sentProbes: string[] = []
  /** How many of the next calls of each kind fail. */
  const failuresLeft = { open: 0, subscribe: 0, probe: 0 }
  const connectionError = new Error('reset')
  /** Subscriptions wait for this promise while it is set. */
  const gates = { subscribe: undefined as Promise<void> | undefined }

  const watches = new PushedWatches({
    clock,
    random: seededRandom(1),
    channelOf: (key, isQueued) => (isQueued ? 'inbox' : key),
    ...options,
    async open(events) {
      if (failuresLeft.open-- > 0) throw connectionError
      const connection: FakeConnection = { events, subscribeCalls: [], unsubscribeCalls: [], closed: false }
      connections.push(connection)
      return {
        async subscribe(channel) {
          connection.subscribeCalls.push(channel)
          await gates.subscribe
          if (failuresLeft.subscribe-- > 0) throw connectionError
        },
        async unsubscribe(channel) {
          connection.unsubscribeCalls.push(channel)
        },
        close() {
          connection.closed = true
        },
      }
    },
    async watchKey(_key, claim) {
      registeredClaims.push(claim)
    },
    async probe(message) {
      if (failuresLeft.probe-- > 0) throw connectionError
      sentProbes.push(message)
    },
  })

  /** Watches a key. The returned object counts the wake-ups, and shows how the watch has ended. */
  const watch = (key: string, claim: string) => {
    const controller = new AbortController()
    const watcher = { wakeUps: 0, ended: false, error: undefined as unknown, abort: () => controller.abort() }
    const listen = async () => {
      for await (const _ of watches.watch(key, claim, controller.signal)) watcher.wakeUps++
    }
    listen().then(
      () => {
        watcher.ended = true
      },
      (error: unknown) => {
        watcher.error = error
      },
    )
    return watcher
  }

  /** Puts a claim in the queue of a key, as a refused acquire does. */
  const enqueue = (key: string, claim: string) =>
    watches.recordAcquire(
      { key, claim, holder: 'h', ttlMs: 1, queue: { pollMs: 1 } },
      { is: 'held', because: 'held', holder: 'other', token: 1, remainingMs: 1 },
      watches.generation,
    )

  const latestConnection = () => connections.at(-1) as FakeConnection
  const deliver = (message: string) => latestConnection().events.onMessage(message)
  const loseConnection = ({ reconnected }: { reconnected: boolean }) => latestConnection().events.onLost(reconnected)
  return {
    clock,
    connections,
    registeredClaims,
    sentProbes,
    failuresLeft,
    gates,
    watches,
    watch,
    enqueue,
    latestConnection,
    deliver,
    loseConnection,
  }
}

describe('subscriptions', () => {
  it('watchers of one key share a subscription, and each is registered and woken once it is in place', async () => {
    const { clock, watch, latestConnection, registeredClaims } = setUp()

    const watcherA = watch('k', 'a')
    const watcherB = watch('k', 'b')
    await clock.settle()
    expect(latestConnection().subscribeCalls).toEqual(['k'])
    expect(registeredClaims).toEqual(['a', 'b'])
    expect(watcherA.wakeUps).toBe(1)
    expect(watcherB.wakeUps).toBe(1)

    watch('k', 'c')
    await clock.settle()
    expect(latestConnection().subscribeCalls).toEqual(['k'])
    expect(registeredClaims).toEqual(['a', 'b', 'c'])
  })

  it('a failed subscription is retried after growing delays, until it succeeds', async () => {
    const { clock, watch, latestConnection, failuresLeft } = setUp()
    failuresLeft.subscribe = 4
    const watcher = watch('k', 'a')
    await clock.settle()
    expect(latestConnection().subscribeCalls).toHaveLength(1)

    // The first delay is 50 ms, which jitter shortens by at most half.
    await clock.advance(20)
    expect(latestConnection().subscribeCalls).toHaveLength(1)
    await clock.advance(30)
    expect(latestConnection().subscribeCalls).toHaveLength(2)

    // The delay doubles each time, so the fifth attempt comes after 375 ms at the earliest (25 + 50 + 100 + 200).
    await clock.advance(300)
    expect(latestConnection().subscribeCalls.length).toBeLessThan(5)
    await clock.advance(1_700)
    expect(latestConnection().subscribeCalls).toHaveLength(5)
    expect(watcher.wakeUps).toBe(1)

    await clock.advance(1_000)
    expect(latestConnection().subscribeCalls).toHaveLength(5)
  })

  it('a connection that fails to open is retried, and the watcher is then woken', async () => {
    const { clock, watch, connections, failuresLeft } = setUp()
    failuresLeft.open = 2

    const watcher = watch('k', 'a')
    await clock.advance(1_000)

    expect(connections).toHaveLength(1)
    expect(watcher.wakeUps).toBe(1)
  })

  it('a subscription that fails permanently is not retried, and the watch fails with its error', async () => {
    const { clock, watch, failuresLeft, latestConnection } = setUp({
      permanentError: () => new Error('the ACL needs +subscribe'),
    })
    failuresLeft.subscribe = 1

    const watcher = watch('k', 'a')
    await clock.advance(60_000)

    expect(String(watcher.error)).toContain('the ACL needs')
    expect(latestConnection().subscribeCalls).toHaveLength(1)
  })

  it('a subscription that is confirmed on a replaced connection is repeated on the new one', async () => {
    const { clock, watch, connections, gates, latestConnection } = setUp()
    const firstWatcher = watch('k', 'a')
    await clock.settle()

    // Hold back the confirmation of a second subscription, until an unanswered probe has replaced the connection.
    let confirm = () => {}
    gates.subscribe = new Promise((resolve) => {
      confirm = resolve
    })
    const secondWatcher = watch('other', 'b')
    await clock.advance(10_000)
    gates.subscribe = undefined
    confirm()
    await clock.advance(1_000)

    expect(connections.length).toBeGreaterThan(1)
    expect(latestConnection().subscribeCalls).toContain('other')
    expect(firstWatcher.wakeUps).toBeGreaterThan(1)
    expect(secondWatcher.wakeUps).toBe(1)
  })

  it('after the client has reconnected, the subscription is repeated and the watcher is woken again', async () => {
    const { clock, watch, latestConnection, loseConnection } = setUp()
    const watcher = watch('k', 'a')
    await clock.settle()

    loseConnection({ reconnected: true })
    await clock.settle()

    expect(latestConnection().subscribeCalls).toEqual(['k', 'k'])
    expect(watcher.wakeUps).toBe(2)
  })
})

describe('messages', () => {
  it('"!claim" wakes only that claim, and "*key" wakes all watchers of that key', async () => {
    const { clock, watch, enqueue, deliver, registeredClaims } = setUp()
    enqueue('k', 'a')
    const queued = watch('k', 'a')
    const unqueued = watch('k', 'b')
    await clock.settle()
    const wakeUpsBefore = { queued: queued.wakeUps, unqueued: unqueued.wakeUps }

    deliver('!a')
    await clock.settle()
    expect(queued.wakeUps).toBe(wakeUpsBefore.queued + 1)
    expect(unqueued.wakeUps).toBe(wakeUpsBefore.unqueued)

    // Only the claim that is not queued has to register again.
    registeredClaims.length = 0
    deliver('*k')
    await clock.settle()
    expect(registeredClaims).toEqual(['b'])
    expect(queued.wakeUps).toBe(wakeUpsBefore.queued + 2)
    expect(unqueued.wakeUps).toBe(wakeUpsBefore.unqueued + 1)

    deliver('*elsewhere')
    deliver('what is this')
    await clock.settle()
    expect(unqueued.wakeUps).toBe(wakeUpsBefore.unqueued + 1)
  })

  it('a message that arrives before its claim watches wakes it later, unless the connection was lost', async () => {
    const { clock, watch, enqueue, deliver, loseConnection } = setUp()
    // `a` subscribes to the inbox first, because a new subscription would wake the later watchers anyway.
    enqueue('k', 'a')
    watch('k', 'a')
    await clock.settle()

    enqueue('k', 'b')
    deliver('!b')
    const watcherB = watch('k', 'b')
    await clock.settle()
    expect(watcherB.wakeUps).toBe(1)

    // `c` joins the queue again after the reconnection, so its earlier message no longer applies.
    enqueue('k', 'c')
    deliver('!c')
    loseConnection({ reconnected: true })
    await clock.settle()
    enqueue('k', 'c')
    const watcherC = watch('k', 'c')
    await clock.settle()
    expect(watcherC.wakeUps).toBe(0)
  })

  it('a message on a replaced connection is ignored', async () => {
    const { clock, watch, enqueue, connections } = setUp()
    enqueue('k', 'a')
    const watcher = watch('k', 'a')
    await clock.settle()
    await clock.advance(10_000) // No probe comes back, so the connection is replaced.
    expect(connections.length).toBeGreaterThan(1)
    const wakeUpsBefore = watcher.wakeUps

    connections[0]?.events.onMessage('!a')
    await clock.settle()

    expect(watcher.wakeUps).toBe(wakeUpsBefore)
  })

  it('a claim that joins the queue after its watch has started also listens on the inbox', async () => {
    const { clock, watch, enqueue, deliver, latestConnection } = setUp()
    const watcher = watch('k', 'a')
    await clock.settle()

    enqueue('k', 'a')
    await clock.settle()
    expect(latestConnection().subscribeCalls).toEqual(['k', 'inbox'])

    const wakeUpsBefore = watcher.wakeUps
    deliver('!a')
    await clock.settle()
    expect(watcher.wakeUps).toBe(wakeUpsBefore + 1)
  })
})

describe('the connection', () => {
  it('the connection is probed every 5 s, and replaced if a probe is sent but does not come back', async () => {
    const { clock, watch, connections, sentProbes, failuresLeft, deliver } = setUp()
    watch('k', 'a')

    // Probes come back.
    await clock.advance(5_001)
    expect(sentProbes).toHaveLength(1)
    deliver(sentProbes[0] ?? '')
    await clock.advance(5_000)
    expect(connections).toHaveLength(1)
    deliver(sentProbes[1] ?? '')

    // Probes cannot be sent, which says nothing about the connection that listens.
    failuresLeft.probe = 3
    await clock.advance(15_000)
    expect(connections).toHaveLength(1)

    // Probes are sent, but do not come back.
    failuresLeft.probe = 0
    await clock.advance(10_000)
    expect(connections.length).toBeGreaterThan(1)
    expect(connections[0]?.closed).toBe(true)
  })

  it('a lost connection that does not reconnect by itself is replaced, and the watcher is woken again', async () => {
    const { clock, watch, loseConnection, connections } = setUp()
    const watcher = watch('k', 'a')
    await clock.settle()

    loseConnection({ reconnected: false })
    await clock.advance(50) // the longest delay before the first retry

    expect(connections.map(({ closed }) => closed)).toEqual([true, false])
    expect(watcher.wakeUps).toBe(2)
  })

  it.each([false, true])(
    'a lost probe fails the watch with `silenceError` only if no message was ever received (received: %s)',
    async (hasReceivedMessage) => {
      const silenceError = new Error('silence')
      const { clock, watch, deliver } = setUp({ silenceError: () => silenceError })
      const watcher = watch('k', 'a')
      await clock.settle()

      if (hasReceivedMessage) deliver('!other')
      await clock.advance(2_600) // The new subscription was probed immediately, and probes are checked every 2.5 s.

      expect(watcher.error).toBe(hasReceivedMessage ? undefined : silenceError)
    },
  )

  it('a channel is unsubscribed after 10 s without watchers, and the connection closes with the last one', async () => {
    const { clock, watch, latestConnection, deliver, sentProbes, connections } = setUp()
    const firstWatcher = watch('k', 'a')
    const secondWatcher = watch('other', 'b')
    await clock.settle()
    const advanceAndDeliverProbes = async (durationMs: number) => {
      for (let elapsedMs = 0; elapsedMs < durationMs; elapsedMs += 500) {
        await clock.advance(500)
        for (const probe of sentProbes.splice(0)) deliver(probe)
      }
    }

    // Idle channels are checked every 2.5 s, so one can stay for a little more than 10 s.
    firstWatcher.abort()
    await advanceAndDeliverProbes(9_000)
    expect(latestConnection().unsubscribeCalls).toEqual([])
    await advanceAndDeliverProbes(5_000)
    expect(latestConnection().unsubscribeCalls).toEqual(['k'])

    secondWatcher.abort()
    await advanceAndDeliverProbes(14_000)
    expect(latestConnection().closed).toBe(true)
    expect(connections).toHaveLength(1)
    expect(clock.pending).toBe(0)
  })

  it('close() closes the connection, and ends both open watches and later ones', async () => {
    const { clock, watch, watches, latestConnection } = setUp()
    const earlierWatcher = watch('k', 'a')
    await clock.settle()

    watches.close()
    const laterWatcher = watch('k', 'b')
    await clock.settle()

    expect(earlierWatcher.ended).toBe(true)
    expect(laterWatcher.ended).toBe(true)
    expect(latestConnection().closed).toBe(true)
    expect(clock.pending).toBe(0)
    expect(latestConnection().subscribeCalls).toEqual(['k'])
  })
})

it('with more than 20,000 queued claims, the oldest is evicted and listens on the channel of its key', async () => {
  const { clock, watch, enqueue, latestConnection } = setUp()
  for (let i = 0; i <= 20_000; i++) enqueue('k', `${i}`)

  watch('k', '1')
  await clock.settle()
  expect(latestConnection().subscribeCalls).toEqual(['inbox'])

  watch('k', '0')
  await clock.settle()
  expect(latestConnection().subscribeCalls).toEqual(['inbox', 'k'])
})
