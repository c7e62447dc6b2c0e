// Large records: they decide as the protocol does, cost no more than small ones, and stay readable for version 0.2.0.
import { readFileSync } from 'node:fs'
import fc from 'fast-check'
import { Redis } from 'ioredis'
import { describe, expect, it } from 'vitest'
import type { AcquireRequest, LeaseStore } from '../../../../src/protocol/contract.js'
import * as protocol from '../../../../src/protocol/protocol.js'
import { redisStore } from '../../../../src/stores/redis/index.js'
import { encodeAcquireOptions } from '../../../../src/stores/redis/leases/calls.js'
import {
  parseAcquireReply,
  parseLeaseRecord,
  parseReleaseReply,
  parseRenewReply,
} from '../../../../src/stores/redis/leases/reply.js'
import { redisCli } from '../../../servers/redis.js'
import { expectMatchesMemoryStore } from '../../shared/histories.js'
import { acquireOrThrow, HOUR_MS, makeAcquireRequest, makeGrant, RedisFixture, uniqueName } from '../harness.js'
import { backdateRecords, enlargeRecord, isIndexed } from './records.js'

const bench = RedisFixture.forSuite()
const SOAK = process.env.HOLDFAST_SOAK === '1'
const queue = { pollMs: HOUR_MS }
const names = (what: string, length: number) => Array.from({ length }, (_, i) => `${what} ${i}`)

const setUp = async () => ({
  store: await bench.createStore(),
  redis: (await bench.connect()) as unknown as Redis,
  key: uniqueName(),
})

type Store = Pick<LeaseStore, 'acquire' | 'renew' | 'release' | 'withdraw' | 'inspect'>

/** Runs the scripts of version 0.2.0. Never write their file anew with a later version. */
function olderStore(redis: Redis): Store {
  const scripts = JSON.parse(readFileSync(new URL('./scripts-0.2.0.json', import.meta.url), 'utf8'))
  const run = (name: string, key: string, ...args: (string | number)[]) =>
    redis.eval(scripts[name], 1, `holdfast:${key}`, ...args)
  return {
    async acquire(asked) {
      const { key, claim, holder, ttlMs } = asked
      const args = [holder, ttlMs, 2 * ttlMs, asked.queue?.pollMs ?? 0, claim, encodeAcquireOptions(asked)]
      return parseAcquireReply(await run('acquire', key, ...args), key, ttlMs)
    },
    renew: (leases) =>
      Promise.all(
        leases.map(async (one) => parseRenewReply(await run('renew', one.key, one.ttlMs, HOUR_MS, one.claim), one)),
      ),
    release: async (grant) => parseReleaseReply(await run('release', grant.key, grant.claim), grant),
    withdraw: async (key, claim) => void (await run('withdraw', key, claim)),
    inspect: async (key) => parseLeaseRecord(((await run('inspect', key)) as unknown[])[0], key),
  }
}

describe('an indexed record', () => {
  it('a refusal has the time of the soonest expiry, if all holders repeat their acquire in the same batch', async () => {
    const { store, redis, key } = await setUp()
    const ask = (claim: string) => store.acquire(makeAcquireRequest(key, claim, { holder: 'one', limit: 2 }))
    for (const claim of ['a', 'b']) await ask(claim)
    await enlargeRecord(redis, key)
    expect(await isIndexed(redis, key)).toBe(true)
    // The first operation goes alone, and the others form a batch.
    const answers = await Promise.all([acquireOrThrow(store, uniqueName(), 'alone'), ask('a'), ask('b'), ask('c')])
    expect(answers.at(-1)).toMatchObject({ is: 'held', remainingMs: expect.closeTo(HOUR_MS, -5) })
  })

  it('gives the same answers as the memory store in random histories', async () => {
    const { store, redis } = await setUp()
    const large = new Set<string>()
    const acquire: LeaseStore['acquire'] = async (asked) => {
      const answer = await store.acquire(asked)
      if (answer.is === 'granted' && !large.has(asked.key)) await enlargeRecord(redis, asked.key)
      if (answer.is === 'granted') large.add(asked.key)
      return answer
    }
    await expectMatchesMemoryStore(
      { ...store, acquire },
      (keys, ms) => backdateRecords(redis, keys, ms),
      SOAK ? 5_000 : 100,
    )
    expect(await isIndexed(redis, [...large].at(-1) ?? '')).toBe(true)
  })

  it.each([
    ['a lock', [1]],
    ['a semaphore', [40]],
    ['mixed limits', [20, 20, 20, 30, 1_000, 1_000, 3]],
  ])('follows the protocol for %s with many claims, and wakes every waiter that has room', async (_, limits) => {
    const { store, redis, key } = await setUp()
    const listener = (await bench.connect()) as unknown as Redis
    const woken = new Set<string>()
    listener.on('pmessage', (_pattern, _channel, message: string) => woken.add(message.slice('!0 '.length)))
    await listener.psubscribe('holdfast:*')
    const rules = { nextToken: protocol.counterToken, endedRetentionMs: 60_000 }
    let [state, nowMs, claims, indexedSteps] = [protocol.emptyKeyState(), 1, 0, 0]
    const asks = new Map<string, AcquireRequest>()
    const dice = fc.sample(fc.noBias(fc.tuple(fc.nat(199), fc.nat(9_999))), {
      seed: 1,
      numRuns: SOAK ? 30_000 : 1_500,
    })

    async function check<Answer>(step: protocol.KeyTransition<Answer>, answering: Promise<unknown>) {
      const coarse = (answer: unknown) =>
        JSON.parse(
          JSON.stringify(answer ?? null, (name, value) =>
            name === 'token' ? 0 : name === 'remainingMs' ? Math.round(value / 600_000) : value,
          ),
        )
      state = step.state
      expect(coarse(await answering)).toEqual(coarse(step.answer))
      if (step.wake?.some((claim) => claim !== '' && !woken.has(claim))) await listener.ping()
      expect(step.wake?.filter((claim) => claim !== '' && !woken.has(claim)) ?? []).toEqual([])
    }
    const acquire = (asked: AcquireRequest) => check(protocol.acquire(state, asked, nowMs, rules), store.acquire(asked))

    for (const [i, [kind, n]] of dice.entries()) {
      const pick = <T>(list: readonly T[]) => list[n % list.length]
      const holder = pick(state.shared)?.claim ?? (state.claim || 'nobody')
      const ttlMs = (1 + (n % 3)) * HOUR_MS
      // Operations of one turn share a batch.
      const together = (claim: string, limit = 1) =>
        acquire(makeAcquireRequest(key, claim, { holder: 'one', limit, queue }))
      if (kind < 4) {
        for (const claim of names(`${i} together`, 5))
          asks.set(claim, makeAcquireRequest(key, claim, { limit: pick(limits), queue }))
        await Promise.all(names(`${i} together`, 5).map((claim) => together(claim, pick(limits))))
      } else if (kind < 10) {
        await Promise.all(
          state.queue
            .slice(0, 8)
            .reverse()
            .map(({ claim, limit }) => together(claim, limit)),
        )
      } else if (kind < 14) {
        const release = (claim: string) =>
          check(protocol.release(state, claim, nowMs), store.release(makeGrant(key, claim)))
        await Promise.all(state.shared.slice(n % 3, 6).map(({ claim }) => release(claim)))
      } else if (kind < 70) {
        const claim = `claim ${++claims}`
        const meta = n % 50 === 0 ? 'x'.repeat(n % 3_000) : null
        asks.set(claim, makeAcquireRequest(key, claim, { limit: pick(limits), ttlMs, meta, queue }))
        await acquire(asks.get(claim) as AcquireRequest)
      } else if (kind < 125) {
        const waiter = pick(kind < 115 ? state.queue.slice(0, 3) : state.queue)
        await acquire(asks.get(waiter?.claim ?? '') ?? makeAcquireRequest(key, 'nobody'))
      } else if (kind < 170) {
        await check(protocol.release(state, holder, nowMs), store.release(makeGrant(key, holder)))
      } else if (kind < 185) {
        const renewing = store.renew([{ key, claim: holder, ttlMs }]).then(([outcome]) => outcome)
        await check(protocol.renew(state, { claim: holder, ttlMs }, nowMs), renewing)
      } else if (kind < 199) {
        const claim = pick(state.queue)?.claim ?? holder
        await check(protocol.withdraw(state, claim, nowMs, rules), store.withdraw(key, claim))
      } else {
        nowMs += 70 * 60_000
        await backdateRecords(redis, [key], 70 * 60_000)
      }
      if (i % 50 === 0 && (await isIndexed(redis, key))) indexedSteps += 50
    }
    expect(indexedSteps).toBeGreaterThan(dice.length / 2)
  })

  it('becomes plain again when its entries are gone, and Redis keeps it for its longest lease', async () => {
    const { store, redis, key } = await setUp()
    for (const claim of names('claim', 60)) await acquireOrThrow(store, key, claim, { limit: 100, ttlMs: 600_000 })
    await store.renew([{ key, claim: 'claim 7', ttlMs: 5 * HOUR_MS }])
    expect(await isIndexed(redis, key)).toBe(true)
    expect(await redis.pttl(store.prefix + key)).toBeGreaterThan(5 * HOUR_MS)
    for (const claim of names('claim', 60)) await store.release(makeGrant(key, claim))
    expect((await redis.getBuffer(store.prefix + key))?.[0]).toBe(0xf1)
  })

  it('works for a user without the right to GETRANGE', async () => {
    const { store, redis, key } = await setUp()
    await redisCli(bench.port, 'acl', 'setuser', 'older', 'on', '>pw', '~*', '&*', '+@all', '-getrange')
    const client = new Redis({ port: bench.port, username: 'older', password: 'pw' })
    bench.closeAfterSuite({ close: () => client.disconnect() })
    const limited = bench.closeAfterSuite(redisStore(client))
    for (const claim of names('first', 50)) await acquireOrThrow(store, key, claim, { limit: 70 })
    expect(await isIndexed(redis, key)).toBe(true)
    for (const claim of names('second', 20)) await acquireOrThrow(limited, key, claim, { limit: 70 })
    expect(await limited.acquire(makeAcquireRequest(key, 'next', { limit: 70 }))).toMatchObject({ because: 'held' })
    await acquireOrThrow(limited, `${key} lock`, 'a')
    expect(await limited.release(makeGrant(`${key} lock`, 'a'))).toEqual({ is: 'released' })
  })

  it.each([1, 16, 100])('is shared with version 0.2.0, in the order of the queue: limit %i', async (limit) => {
    const { store, redis, key } = await setUp()
    const older = olderStore(redis)
    const ask = (by: Store, claim: string) => by.acquire(makeAcquireRequest(key, claim, { limit, queue }))
    const claims = names('claim', limit + 60)
    for (const claim of claims) await ask(store, claim)
    for (const [i, next] of claims.slice(limit, limit + 12).entries()) {
      // Each call of the older version meets an indexed record with gaps.
      const reindexed = async () => {
        for (let n = 0; n < 10; n++) await store.withdraw(key, `gave up ${n}`)
        expect(await isIndexed(redis, key)).toBe(true)
        return older
      }
      const by = async (turn: number) => ((i + turn) % 3 === 0 ? store : await reindexed())
      const ending = claims[i] as string
      expect(await ask(await by(0), next)).toMatchObject({ because: 'held' })
      expect(await ask(await by(1), 'gave up 3')).toMatchObject({ because: 'ended' })
      expect(await (await by(2)).renew([{ key, claim: ending, ttlMs: HOUR_MS }])).toMatchObject([{ is: 'renewed' }])
      expect(await (await by(0)).release(makeGrant(key, ending))).toEqual({ is: 'released' })
      expect(await ask(await by(1), claims[limit + i + 1] as string)).toMatchObject({ is: 'held' })
      expect(await ask(await by(2), next)).toMatchObject({ is: 'granted' })
      const record = await (await by(0)).inspect(key)
      expect((record?.holders ?? [record]).map((one) => one?.claim)).toEqual(claims.slice(i + 1, limit + i + 1))
      expect(record?.waiters.map(({ holder }) => holder)).toEqual(
        claims.slice(limit + i + 1).map((c) => `holder of ${c}`),
      )
    }
  })
})

describe('the cost of a call', () => {
  /** The least µs that Redis spends on a round, in several series. Other processes can only add to a series. */
  async function costOf(round: () => Promise<unknown>): Promise<number> {
    const redis = (await bench.connect()) as unknown as Redis
    const costs: number[] = []
    for (let series = 0; series < 9; series++) {
      await redis.config('RESETSTAT')
      for (let i = 0; i < 5; i++) await round()
      costs.push(Number(/cmdstat_evalsha:calls=\d+,usec=(\d+)/.exec(await redis.info('commandstats'))?.[1]))
    }
    return Math.min(...costs)
  }

  it.each([
    ['holders', (n: number) => ({ limit: n, waiters: 1, ended: 0 })],
    ['waiters', (n: number) => ({ limit: 1, waiters: n, ended: 0 })],
    ['ended claims', (n: number) => ({ limit: 1, waiters: 1, ended: n })],
  ])('is about the same with 1,000 %s as with 50', async (_, sceneOf) => {
    const store = await bench.createStore()
    async function cost({ limit, waiters, ended }: ReturnType<typeof sceneOf>) {
      const key = uniqueName()
      const ask = (n: number) =>
        store.acquire(makeAcquireRequest(key, `claim ${n}`, { limit, queue, holder: 'this process' }))
      await Promise.all(Array.from({ length: limit + waiters }, (_, n) => ask(n)))
      await Promise.all(names('gave up', ended).map((claim) => store.withdraw(key, claim)))
      let oldest = 0
      return costOf(async () => {
        await ask(oldest + limit + waiters)
        await store.renew([{ key, claim: `claim ${oldest}`, ttlMs: HOUR_MS }])
        await store.release(makeGrant(key, `claim ${oldest}`))
        expect(await ask(oldest++ + limit)).toMatchObject({ is: 'granted' })
      })
    }
    const few = await cost(sceneOf(50))
    expect(await cost(sceneOf(1_000))).toBeLessThan(4 * few)
  })
})
