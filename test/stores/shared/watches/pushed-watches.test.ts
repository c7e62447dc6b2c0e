// The wake-ups that Redis and Postgres push to waiters, in virtual time and without a server. The tests play the
// connection for wake-ups: they fail subscriptions, deliver messages, and leave it half-open.
import { describe, expect, it } from 'vitest'
import {
  type PushEvents,
  PushedWatches,
  type PushedWatchesOptions,
} from '../../../../src/stores/shared/watches/pushed-watches.js'
import { seededRandom, VirtualClock } from '../../../../src/testing/index.js'

interface Connection {
  readonly events: PushEvents
  readonly subscribed: string[]
  readonly unsubscribed: string[]
  closed: boolean
}

function setUp(more: Partial<PushedWatchesOptions> = {}) {
  const clock = new VirtualClock()
  const connections: Connection[] = []
  const watchedClaims: string[] = []
  const probes: [string, string][] = []
  const fail = { open: 0, subscribe: 0, probe: 0, why: new Error('reset') as Error }
  /** Subscriptions wait for this promise while it is set. */
  const hold = { subscribe: undefined as Promise<void> | undefined }
  const watches = new PushedWatches({
    clock,
    random: seededRandom(1),
    channelOf: (key, isQueued) => (isQueued ? 'inbox' : key),
    ...more,
    async open(events) {
      if (fail.open-- > 0) throw fail.why
      const connection: Connection = { events, subscribed: [], unsubscribed: [], closed: false }
      connections.push(connection)
      return {
        async subscribe(channel) {
          connection.subscribed.push(channel)
          await hold.subscribe
          if (fail.subscribe-- > 0) throw fail.why
        },
        async unsubscribe(channel) {
          connection.unsubscribed.push(channel)
        },
        close() {
          connection.closed = true
        },
      }
    },
    async watchKey(_name, claim) {
      watchedClaims.push(claim)
    },
    async probe(message, name) {
      if (fail.probe-- > 0) throw fail.why
      probes.push([name, message])
    },
  })
  /** Watches a key, and counts the wake-ups. */
  const watch = (name: string, claim: string) => {
    const ending = new AbortController()
    const seen = { wakeUps: 0, ended: false, error: undefined as unknown, leave: () => ending.abort() }
    const listen = async () => {
      for await (const _ of watches.watch(name, claim, ending.signal)) seen.wakeUps++
    }
    listen().then(
      () => {
        seen.ended = true
      },
      (error: unknown) => {
        seen.error = error
      },
    )
    return seen
  }
  /** Puts a claim in the queue of a key, as a refused acquire does. */
  const queue = (name: string, claim: string) =>
    watches.recordAcquire(
      { key: name, claim, holder: 'h', ttlMs: 1, queue: { pollMs: 1 } },
      { is: 'held', because: 'held', holder: 'other', token: 1, remainingMs: 1 },
      watches.generation,
    )
  const last = () => connections.at(-1) as Connection
  const hear = (message: string) => last().events.onMessage(message)
  return { clock, connections, watchedClaims, probes, fail, hold, watches, watch, queue, last, hear }
}

describe('a subscription', () => {
  it('watches on one key share a subscription, and each checks the key when it is in place', async () => {
    const { clock, watch, last, watchedClaims } = setUp()
    const [a, b] = [watch('k', 'a'), watch('k', 'b')]
    await clock.settle()
    expect(last().subscribed).toEqual(['k'])
    expect(watchedClaims).toEqual(['a', 'b'])
    expect([a.wakeUps, b.wakeUps]).toEqual([1, 1])
    watch('k', 'c')
    await clock.settle()
    expect(last().subscribed).toEqual(['k'])
    expect(watchedClaims).toEqual(['a', 'b', 'c'])
  })

  it('a subscription that fails is tried again after growing delays', async () => {
    const { clock, watch, last, fail } = setUp()
    fail.subscribe = 4
    const seen = watch('k', 'a')
    await clock.settle()
    expect(last().subscribed).toHaveLength(1)
    await clock.advance(20) // at least a half of 50
    expect(last().subscribed).toHaveLength(1)
    await clock.advance(30)
    expect(last().subscribed).toHaveLength(2)
    await clock.advance(2_000)
    expect(last().subscribed).toHaveLength(5)
    expect(seen.wakeUps).toBe(1)
    await clock.advance(1_000)
    expect(last().subscribed).toHaveLength(5)
  })

  it('when the connection cannot be opened, another one is opened', async () => {
    const { clock, watch, connections, fail } = setUp()
    fail.open = 2
    const seen = watch('k', 'a')
    await clock.advance(1_000)
    expect(connections).toHaveLength(1)
    expect(seen.wakeUps).toBe(1)
  })

  it('a permanent error of a subscription ends the watch', async () => {
    const { clock, watch, fail, last } = setUp({ permanentError: () => new Error('the ACL needs +subscribe') })
    fail.subscribe = 1
    const seen = watch('k', 'a')
    await clock.advance(60_000)
    expect(String(seen.error)).toContain('the ACL needs')
    expect(last().subscribed).toHaveLength(1)
  })

  it('a subscription that is confirmed on a replaced connection is made again on the new one', async () => {
    const { clock, watch, connections, hold, last } = setUp()
    const first = watch('k', 'a')
    await clock.settle()
    let confirm = () => {}
    hold.subscribe = new Promise((resolve) => {
      confirm = resolve
    })
    const second = watch('other', 'b')
    await clock.advance(10_000) // no probe was answered: another connection
    hold.subscribe = undefined
    confirm()
    await clock.advance(1_000)
    expect(connections.length).toBeGreaterThan(1)
    expect(last().subscribed).toContain('other')
    expect([first.wakeUps > 1, second.wakeUps]).toEqual([true, 1])
  })

  it('after a reconnection the subscription is made again, and the watcher is woken', async () => {
    const { clock, watch, last } = setUp()
    const seen = watch('k', 'a')
    await clock.settle()
    last().events.onLost(true)
    await clock.settle()
    expect(last().subscribed).toEqual(['k', 'k'])
    expect(seen.wakeUps).toBe(2)
  })
})

describe('a message', () => {
  it('a message wakes the claim that it names, and "*" all watchers of its key', async () => {
    const { clock, watch, queue, hear, watchedClaims } = setUp()
    queue('k', 'a')
    const [a, b] = [watch('k', 'a'), watch('k', 'b')]
    await clock.settle()
    const before = [a.wakeUps, b.wakeUps]
    hear('!a')
    await clock.settle()
    expect([a.wakeUps, b.wakeUps]).toEqual([(before[0] ?? 0) + 1, before[1]])
    watchedClaims.length = 0
    hear('*k')
    await clock.settle()
    expect(watchedClaims).toEqual(['b'])
    expect(b.wakeUps).toBe((before[1] ?? 0) + 1)
    hear('*elsewhere')
    hear('what is this')
    await clock.settle()
    expect(b.wakeUps).toBe((before[1] ?? 0) + 1)
  })

  it('a message for a claim that does not watch yet wakes it when it does', async () => {
    const { clock, watch, queue, hear, last } = setUp()
    queue('k', 'a')
    watch('k', 'a')
    await clock.settle()
    queue('k', 'b')
    hear('!b')
    const b = watch('k', 'b')
    await clock.settle()
    expect(b.wakeUps).toBe(1)
    queue('k', 'c')
    hear('!c')
    last().events.onLost(true)
    await clock.settle()
    queue('k', 'c')
    const c = watch('k', 'c')
    await clock.settle()
    expect(c.wakeUps).toBe(0) // it joined the queue again after the reconnection, so the old message is void
  })

  it('a message on a replaced connection is ignored', async () => {
    const { clock, watch, queue, connections } = setUp()
    queue('k', 'a')
    const seen = watch('k', 'a')
    await clock.settle()
    await clock.advance(10_000) // half-open: no probe comes back
    expect(connections.length).toBeGreaterThan(1)
    const before = seen.wakeUps
    connections[0]?.events.onMessage('!a')
    await clock.settle()
    expect(seen.wakeUps).toBe(before)
  })

  it('a claim that watched before it joined the queue is woken on the channel of its process', async () => {
    const { clock, watch, queue, hear, last } = setUp()
    const seen = watch('k', 'a')
    await clock.settle()
    queue('k', 'a')
    await clock.settle()
    expect(last().subscribed).toEqual(['k', 'inbox'])
    const before = seen.wakeUps
    hear('!a')
    await clock.settle()
    expect(seen.wakeUps).toBe(before + 1)
  })
})

describe('the connection', () => {
  it('the connection is probed every 5 s, and replaced when a probe does not come back', async () => {
    const { clock, watch, connections, probes, fail, hear } = setUp()
    watch('k', 'a')
    await clock.advance(5_001)
    expect(probes).toHaveLength(1)
    hear(probes[0]?.[1] ?? '')
    await clock.advance(5_000)
    expect(connections).toHaveLength(1)
    hear(probes[1]?.[1] ?? '')
    fail.probe = 3
    await clock.advance(15_000)
    expect(connections).toHaveLength(1)
    fail.probe = 0
    await clock.advance(10_000)
    expect(connections.length).toBeGreaterThan(1)
    expect(connections[0]?.closed).toBe(true)
  })

  it('a connection that does not reconnect by itself is replaced, and the watcher is woken', async () => {
    const { clock, watch, last, connections } = setUp()
    const seen = watch('k', 'a')
    await clock.settle()
    last().events.onLost(false)
    await clock.advance(50)
    expect([connections.map(({ closed }) => closed), seen.wakeUps]).toEqual([[true, false], 2])
  })

  it.each([false, true])('silence is an error only if nothing was ever received (received: %s)', async (received) => {
    const silence = new Error('silence')
    const { clock, watch, hear } = setUp({ silenceError: () => silence })
    const seen = watch('k', 'a')
    await clock.settle()
    if (received) hear('!other')
    await clock.advance(2_600)
    expect(seen.error).toBe(received ? undefined : silence)
  })

  it('a channel is closed 10 s after its last watcher has left, and the connection with the last channel', async () => {
    const { clock, watch, last, hear, probes, connections } = setUp()
    const [a, b] = [watch('k', 'a'), watch('other', 'b')]
    await clock.settle()
    const answer = async (forMs: number) => {
      for (let ms = 0; ms < forMs; ms += 500) {
        await clock.advance(500)
        for (const [, message] of probes.splice(0)) hear(message)
      }
    }
    a.leave()
    await answer(9_000)
    expect(last().unsubscribed).toEqual([])
    await answer(5_000)
    expect(last().unsubscribed).toEqual(['k'])
    b.leave()
    await answer(14_000)
    expect(last().closed).toBe(true)
    expect(connections).toHaveLength(1)
    expect(clock.pending).toBe(0)
  })

  it('close ends the connection, its watches and later ones', async () => {
    const { clock, watch, watches, last } = setUp()
    const before = watch('k', 'a')
    await clock.settle()
    watches.close()
    const after = watch('k', 'b')
    await clock.settle()
    expect([before.ended, after.ended, last().closed, clock.pending]).toEqual([true, true, true, 0])
    expect(last().subscribed).toEqual(['k'])
  })
})

it('of more than 20,000 queued claims the oldest is forgotten, and listens on the channel of its key', async () => {
  const { clock, watch, queue, last } = setUp()
  for (let i = 0; i <= 20_000; i++) queue('k', `${i}`)
  watch('k', '1')
  await clock.settle()
  expect(last().subscribed).toEqual(['inbox'])
  watch('k', '0')
  await clock.settle()
  expect(last().subscribed).toEqual(['inbox', 'k'])
})
