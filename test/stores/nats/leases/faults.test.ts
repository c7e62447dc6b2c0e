// Faults of NATS and its network: lost responses, a server that hangs or restarts, and holders that die.

import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest'
import { systemRandom } from '../../../../src/core/random.js'
import { createLeases, type Leases } from '../../../../src/index.js'
import type { LeaseStore } from '../../../../src/protocol/contract.js'
import { type NatsKv, natsStore } from '../../../../src/stores/nats/index.js'
import { VirtualClock } from '../../../../src/testing/index.js'
import { waitUntil } from '../../../servers/waiting.js'
import { countRequests, NatsFixture } from '../harness.js'
import { createNaiveLock } from './naive.js'

/** For leases that a test lets expire. */
const TTL_MS = 1_500
const LONG_MS = 600_000

let bench: NatsFixture
let buckets = 0
beforeAll(async () => {
  bench = await NatsFixture.start()
})
afterAll(() => bench?.close())

const name = () => `b${++buckets}`
const ask = (claim = systemRandom.claim(), holder = claim.slice(0, 4)) => ({ key: 'k', claim, holder, ttlMs: LONG_MS })
const client = (store: LeaseStore): Leases => createLeases({ store, ttlMs: LONG_MS, callTimeoutMs: 10_000 })
const hastyClient = (store: LeaseStore): Leases =>
  createLeases({ store, ttlMs: TTL_MS, callTimeoutMs: 300, waitMs: 30_000 })
const token = (answer: unknown) => (answer as { token: number }).token

describe('the network', () => {
  it.concurrent('an acquire, a renewal and a release whose replies are lost have their effect once, and are known after a repeat', async () => {
    const bucket = name()
    const far = await bench.createStore(bucket)
    const proxy = await bench.startProxy()
    const near = await bench.createStore(bucket, proxy.port)
    await near.inspect('k')
    const mine = ask()
    proxy.swallowReplies()
    const lost = near.acquire(mine, { timeoutMs: 300 }).catch((error) => error)
    await waitUntil('the grant', async () => (await far.inspect('k'))?.claim === mine.claim)
    const granted = token(await far.inspect('k'))
    proxy.cut()
    proxy.heal()
    expect(await waitUntil('a repeat', () => near.acquire(mine).catch(() => undefined))).toMatchObject({
      is: 'granted',
      token: granted,
    })
    await lost
    expect(await far.acquire(ask())).toMatchObject({ is: 'held', token: granted })
    proxy.swallowReplies()
    void near.release({ ...mine, token: granted }).catch(() => {})
    await waitUntil('the release', async () => (await far.inspect('k'))?.state === 'free')
    proxy.cut()
    proxy.heal()
    expect(
      await waitUntil('a second release', () => near.release({ ...mine, token: granted }).catch(() => undefined)),
    ).toEqual({ is: 'released' })
  })

  it.concurrent.each<[string, (store: LeaseStore, claim: string) => Promise<unknown>, object | undefined, object]>([
    [
      'a renewal',
      (store, claim) => store.renew([{ key: 'k', claim, ttlMs: LONG_MS }]),
      [{ is: 'renewed' }],
      { state: 'held' },
    ],
    ['a withdrawal', (store, claim) => store.withdraw('k', claim), undefined, { state: 'free' }],
    ['a revocation', (store) => store.revoke('k'), { state: 'held' }, { state: 'held', revoked: true }],
    ['an inspection', (store) => store.inspect('k'), { state: 'held' }, { state: 'held', revoked: false }],
  ])(
    '%s whose reply is lost has its effect once, and is known after a repeat',
    async (_, operation, reported, stands) => {
      const bucket = name()
      const far = await bench.createStore(bucket)
      const proxy = await bench.startProxy()
      const near = await bench.createStore(bucket, proxy.port)
      const mine = ask()
      const granted = token(await near.acquire(mine))
      const swallowed = proxy.counts.bytesSwallowed
      proxy.swallowReplies()
      const lost = operation(near, mine.claim).catch((error) => error)
      await waitUntil('the reply', () => proxy.counts.bytesSwallowed > swallowed)
      proxy.cut()
      proxy.heal()
      const repeated = await waitUntil('a repeat', () =>
        operation(near, mine.claim).then(
          (answer) => ({ answer }),
          () => undefined,
        ),
      )
      if (reported === undefined) expect(repeated.answer).toBeUndefined()
      else expect(repeated.answer).toMatchObject(reported)
      expect(await far.inspect('k')).toMatchObject({ ...stands, token: granted })
      await lost
    },
  )

  it.concurrent('a handover whose response is lost happens once, and its retry finds the grant', async () => {
    const bucket = name()
    const far = await bench.createStore(bucket)
    const proxy = await bench.startProxy()
    const near = await bench.createStore(bucket, proxy.port)
    const [mine, next] = [ask(), ask()]
    const first = token(await near.acquire(mine))
    proxy.swallowReplies()
    const lost = near.acquire({ ...next, replaces: mine.claim }, { timeoutMs: 300 }).catch((error) => error)
    await waitUntil('the grant', async () => (await far.inspect('k'))?.claim === next.claim)
    const granted = token(await far.inspect('k'))
    expect(granted).toBeGreaterThan(first)
    proxy.cut()
    proxy.heal()
    const repeat = () => near.acquire({ ...next, replaces: mine.claim }).catch(() => undefined)
    expect(await waitUntil('a repeat', repeat)).toMatchObject({ is: 'granted', token: granted, replaced: true })
    expect(await far.renew([mine])).toEqual([{ is: 'lost', reason: 'released' }])
    expect(await far.inspect('k')).toMatchObject({ claim: next.claim, token: granted, changes: 2 })
    await lost
  })

  /** Revokes a new holder through a proxy that swallows the responses from the revocation's write on. */
  async function revokeUnanswered(force: boolean) {
    const bucket = name()
    const far = await bench.createStore(bucket)
    const proxy = await bench.startProxy()
    const kv = await bench.createBucket(bucket, {}, proxy.port)
    const near = natsStore(kv)
    const mine = ask()
    const granted = token(await far.acquire(mine))
    await near.inspect('k')
    const put = kv.put.bind(kv)
    vi.spyOn(kv, 'put').mockImplementationOnce((...args) => {
      proxy.swallowReplies()
      return put(...args)
    })
    return { far, near, proxy, mine, granted, revoking: near.revoke('k', { force }).catch((error) => error) }
  }

  it.concurrent('a revocation whose response is lost leaves the next holder alone', async () => {
    const { far, proxy, mine, revoking } = await revokeUnanswered(false)
    await waitUntil('it is revoked', async () => (await far.inspect('k'))?.revoked)
    const next = ask()
    await far.withdraw('k', mine.claim)
    expect(await far.acquire(next)).toMatchObject({ is: 'granted' })
    proxy.cut()
    proxy.heal()
    expect(await revoking).toMatchObject({ claim: mine.claim })
    expect(await far.inspect('k')).toMatchObject({ claim: next.claim, revoked: false })
  })

  it.concurrent('a forced revocation whose response is lost frees the key and names the holder, which learns of it', async () => {
    const { far, near, proxy, mine, granted, revoking } = await revokeUnanswered(true)
    await waitUntil('it is free', async () => (await far.inspect('k'))?.state === 'free')
    proxy.cut()
    proxy.heal()
    // The write is read back in the same call.
    expect(await revoking).toMatchObject({ state: 'held', claim: mine.claim, token: granted })
    expect(await near.revoke('k', { force: true })).toBeNull()
    expect(await far.inspect('k')).toMatchObject({ state: 'free', token: granted })
    expect(await far.renew([mine])).toEqual([{ is: 'lost', reason: 'revoked' }])
    expect(await far.acquire(mine)).toMatchObject({ is: 'held', because: 'ended' })
  })

  it.concurrent('an isolated holder stops before another client acquires, and follows when it is back', async () => {
    const bucket = name()
    const proxy = await bench.startProxy()
    const holder = hastyClient(await bench.createStore(bucket, proxy.port))
    const other = client(await bench.createStore(bucket))
    const plain = createNaiveLock(await bench.createBucket(name(), {}, proxy.port), 'a', TTL_MS, () => Date.now())
    await plain.acquire()
    const lease = await holder.acquire('k')
    let abortedMs = 0
    lease.signal.addEventListener('abort', () => {
      abortedMs = performance.now()
    })
    proxy.hang()
    const taken = await other.acquire('k', { waitMs: 30_000 })
    const takenMs = performance.now()
    expect(abortedMs).toBeGreaterThan(0)
    expect(abortedMs).toBeLessThan(takenMs)
    expect(lease.held).toBe(false)
    expect(taken.token).toBeGreaterThan(lease.token)
    expect(plain.actsAsHolder).toBe(true) // It never learns of the loss.
    proxy.cut()
    proxy.heal()
    await waitUntil('an answer', () =>
      holder.tryAcquire('k').then(
        () => true,
        () => false,
      ),
    )
    expect(taken.held).toBe(true)
    expect(lease.held).toBe(false)
    await taken.release()
  })

  it('a renewal that overlaps an earlier one of the same holder is no loss', async () => {
    const store = await bench.createStore(name())
    const mine = ask()
    await store.acquire(mine)
    const outcomes = await Promise.all(Array.from({ length: 8 }, () => store.renew([mine])))
    for (const [outcome] of outcomes) expect(outcome).toMatchObject({ is: 'renewed' })
  })
})

describe('the server', () => {
  it('is killed and comes back with its data: the lease is held as before, an old revision is refused', async () => {
    const bucket = name()
    const kv = await bench.createBucket(bucket)
    const store = await bench.createStore(bucket)
    const long = ask()
    const granted = await store.acquire(long)
    const before = (await kv.get('k'))?.revision ?? 0
    await store.renew([long])
    await bench.server.kill()
    await expect(store.acquire(ask(), { timeoutMs: 300 }).then(({ is }) => is)).rejects.toMatchObject({
      code: 'STORE_ERROR',
    })
    await bench.server.startProcess()
    // The server answers before its stream does.
    const fresh = await waitUntil('the bucket', () => bench.createStore(bucket).catch(() => undefined))
    expect(await waitUntil('an answer', () => fresh.acquire(ask()).catch(() => undefined))).toMatchObject({
      is: 'held',
      token: token(granted),
    })
    // Nor does the stream take writes at once: an answer is waited for, and it has to be the refusal.
    const put = () => kv.put('k', 'an old revision', { previousSeq: before }).catch((error) => error)
    const refusal = await waitUntil('an answer', async () => {
      const answer = await put()
      return ['TimeoutError', 'RequestError', 'JetStreamNotEnabled'].includes(answer?.name) ? undefined : answer
    })
    expect(refusal).toMatchObject({ code: 10_071 })
    expect(await waitUntil('a renewal', () => store.renew([long]).catch(() => undefined))).toMatchObject([
      { is: 'renewed' },
    ])
  })

  it('is killed and comes back while one waits: the watch goes on, and the release wakes the waiter (G8)', async () => {
    const bucket = name()
    const far = await bench.createStore(bucket)
    const mine = ask()
    const granted = token(await far.acquire(mine))
    const { kv } = countRequests(await bench.createBucket(bucket))
    let watches = 0
    const watch: NatsKv['watch'] = async (options) => {
      const entries = await kv.watch(options)
      watches++
      return entries
    }
    const leases = client(natsStore({ ...kv, watch }))
    // Only the watch can wake it: the retry and the end of the wait come long after the test's timeout.
    const waiting = leases.acquire('k', { waitMs: 1_200_000, retry: () => 600_000 })
    await waitUntil('the watch', () => watches > 0)
    await bench.server.kill()
    await bench.server.startProcess()
    await waitUntil('an answer', () => far.renew([mine]).catch(() => undefined))
    await far.release({ ...mine, token: granted })
    const lease = await waiting
    expect(lease.token).toBeGreaterThan(granted)
    await lease.release()
  })

  it('when the server hangs, the signal aborts by the deadline and no acquire answers "held" (G13)', async () => {
    const bucket = name()
    const leases = hastyClient(await bench.createStore(bucket))
    const lease = await leases.acquire('k')
    const store = await bench.createStore(bucket)
    await bench.server.freeze()
    try {
      await waitUntil('the abort', () => lease.signal.aborted)
      expect(lease.held).toBe(false)
      await expect(hastyClient(store).acquire('k', { waitMs: 500 })).rejects.toMatchObject({ code: 'STORE_ERROR' })
    } finally {
      bench.server.thaw()
    }
  })
})

describe('holders', () => {
  it('a process that has just started waits for a whole ttl, by its own clock, whatever the dead holder wrote', async () => {
    const bucket = name()
    await (await bench.createStore(bucket)).acquire(ask())
    // By the time of day of the new process, the lease has expired long ago.
    const clock = new VirtualClock({ wallMs: Date.now() + 2 * LONG_MS })
    const first = await natsStore(await bench.createBucket(bucket), { clock }).acquire(ask())
    expect(first).toMatchObject({ is: 'held' })
    expect((first as { remainingMs: number }).remainingMs).toBeGreaterThanOrEqual(LONG_MS)

    // A lock that trusts the writer's clock takes the key from a live holder whose clock is behind.
    const plain = await bench.createBucket(name())
    await createNaiveLock(plain, 'a', TTL_MS, () => Date.now() - 60_000).acquire()
    expect(await createNaiveLock(plain, 'b', TTL_MS, () => Date.now()).acquire()).toBe(true)
  })

  it('a waiter is woken when a dead holder has given no heartbeat for its ttl, with no message to wake it (G8)', async () => {
    const bucket = name()
    await (await bench.createStore(bucket)).acquire({ ...ask(), ttlMs: TTL_MS })
    const lease = await client(await bench.createStore(bucket)).acquire('k', { waitMs: 30_000 })
    expect(lease.held).toBe(true)
    await lease.release()
  })

  it('two with one name are two claims: the second is refused', async () => {
    const bucket = name()
    const [one, two] = [await bench.createStore(bucket), await bench.createStore(bucket)]
    expect(await one.acquire(ask(systemRandom.claim(), 'worker'))).toMatchObject({ is: 'granted' })
    expect(await two.acquire(ask(systemRandom.claim(), 'worker'))).toMatchObject({ is: 'held', holder: 'worker' })

    const plain = await bench.createBucket(name())
    const named = () => createNaiveLock(plain, 'worker', 60_000, () => Date.now())
    expect([await named().acquire(), await named().acquire()]).toEqual([true, true])
  })

  it('one of many concurrent clients acquires a free key; a read-then-write lock admits several', async () => {
    const bucket = name()
    const stores = await Promise.all(Array.from({ length: 8 }, () => bench.createStore(bucket)))
    const answers = await Promise.all(stores.map((store) => store.acquire(ask())))
    expect(answers.filter(({ is }) => is === 'granted')).toHaveLength(1)

    const plain = await bench.createBucket(name())
    const taken = await Promise.all(
      Array.from({ length: 8 }, (_, i) => createNaiveLock(plain, `n${i}`, 60_000, () => Date.now()).acquire()),
    )
    expect(taken.filter((got) => got).length).toBeGreaterThan(1)
  })

  it('a delete marker does not block the key', async () => {
    const bucket = await bench.createBucket(name())
    await bucket.put('k', 'old')
    await bucket.delete('k')
    await bucket.put('p', 'old')
    await bucket.purge('p')
    const store = await bench.createStore(`b${buckets}`)
    expect(await store.acquire(ask())).toMatchObject({ is: 'granted' })
    expect(await store.acquire({ ...ask(), key: 'p' })).toMatchObject({ is: 'granted' })
  })
})
