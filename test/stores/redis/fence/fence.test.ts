// The fence for an application's data in Redis, with every client, also in a Cluster.
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { InvalidArgumentError, StaleTokenError } from '../../../../src/core/errors.js'
import { type RedisFence, redisFence, redisStore } from '../../../../src/stores/redis/index.js'
import { grantWithToken, OLD_TOKEN, OLDER_THAN_A_WEEK } from '../../../fence/prune-cases.js'
import { RedisCluster, redisCli } from '../../../servers/redis.js'
import { clientKinds } from '../clients.js'
import { acquireOrThrow, makeGrant, RedisFixture, uniqueName } from '../harness.js'

const bench = RedisFixture.forSuite()
const on = (...command: string[]) => redisCli(bench.port, ...command)

/** Tokens that follow the clock, and are bigger than the birth mark. */
const base = Date.now() * 1000 + 3_600_000_000

describe.each(clientKinds)('$name', (kind) => {
  let fence: RedisFence
  beforeAll(async () => {
    fence = redisFence(await bench.connect(kind))
    await fence.install()
  })

  it('a fence admits a bigger token, refuses a smaller one, and an equal one of another claim', async () => {
    const key = uniqueName()
    const write = (token: number, claim: string) =>
      fence.set(makeGrant(key, claim, base + token), key, `${token}${claim}`)
    await write(9, 'a')
    await write(9, 'a')
    await expect(write(9, 'b')).rejects.toBeInstanceOf(StaleTokenError)
    await write(10, 'b') // as text, 10 would be smaller than 9
    await expect(write(9, 'a')).rejects.toMatchObject({ code: 'STALE_TOKEN', token: base + 9, admitted: base + 10 })
    await write(100, 'c')
    await expect(write(99, 'd')).rejects.toBeInstanceOf(StaleTokenError)
    expect(await on('get', key)).toBe('100c')
    expect(await on('ttl', `holdfast-fence:of:${key}`)).toBe('-1')
  })

  it('del, set with a ttl, and run refuse an old token', async () => {
    const key = uniqueName()
    const grant = makeGrant(key, 'a', base)
    await fence.set(grant, key, 1, { ttlMs: 600_000 })
    expect(Number(await on('pttl', key))).toBeGreaterThan(500_000)
    expect(
      await fence.run(grant, { script: "return redis.call('INCRBY', KEYS[1], ARGV[1])", keys: [key], args: [41] }),
    ).toBe(42)
    expect(await fence.run(grant, { script: 'return nil' })).toBe(null)
    expect(await fence.run(grant, { script: 'return #KEYS + #ARGV' })).toBe(0)
    await on('script', 'flush')
    expect(await fence.del(grant, [key, uniqueName()])).toBe(1)
    await fence.set(makeGrant(key, 'b', base + 1), key, 'b')
    await expect(fence.del(grant, key)).rejects.toBeInstanceOf(StaleTokenError)
    await expect(fence.run(grant, { script: "redis.call('SET', KEYS[1], 'x')", keys: [key] })).rejects.toBeInstanceOf(
      StaleTokenError,
    )
    expect(await on('get', key)).toBe('b')
  })

  it("an error of the application's script reaches the caller, with an unknown outcome", async () => {
    const grant = makeGrant(uniqueName(), 'a', base)
    for (const script of ["return redis.call('NO SUCH')", 'error("mine")', "return redis.error_reply('MINE no')"]) {
      await expect(fence.run(grant, { script }), script).rejects.toMatchObject({
        outcome: 'unknown',
        message: expect.stringContaining('aborted a fenced write'),
      })
    }
    await expect(fence.run(grant, { script: 'return (' })).rejects.toMatchObject({ code: 'STORE_ERROR' })
  })

  it.each(['insufficient funds', 'OUT_OF_STOCK', 'DENIED by the bank', 'BUSY account', 'The queue is full'])(
    'a script that writes and then returns the error "%s" is named as the cause, with an unknown outcome',
    async (text) => {
      const key = uniqueName()
      const script = "redis.call('SET', KEYS[1], 'written') return { err = ARGV[1] }"
      await expect(fence.run(makeGrant(key, 'a', base), { script, keys: [key], args: [text] })).rejects.toMatchObject({
        code: 'STORE_ERROR',
        outcome: 'unknown',
        permanent: false,
        message: expect.stringContaining(`your script aborted a fenced write (${text})`),
        cause: { message: text },
      })
      expect(await on('get', key)).toBe('written')
    },
  )

  it('del deletes 9,000 keys at once, and accepts an empty list', async () => {
    const [key, held] = [uniqueName(), uniqueName()]
    const grant = makeGrant(held, 'a', base)
    const keys = Array.from({ length: 9_000 }, (_, i) => `${key}:${i}`)
    await fence.set(grant, keys[8_999] ?? '', 'x')
    expect(await fence.del(grant, keys)).toBe(1)
    expect(await fence.del(grant, [])).toBe(0)
    await fence.set(makeGrant(held, 'b', base + 1), key, 'b')
    await expect(fence.del(grant, [])).rejects.toBeInstanceOf(StaleTokenError)
  })

  it('a value that Holdfast did not write is left alone, and the fenced write fails', async () => {
    const prefix = `${uniqueName('fences')}:`
    const own = redisFence(await bench.connect(kind), { prefix })
    const key = uniqueName()
    const write = () => own.set(makeGrant(key, 'a', base), key, 'a')
    for (const [name, ...command] of [
      ['birth', 'set', 'of another application'],
      ['birth', 'rpush', 'of another application'],
      [`of:${key}`, 'set', 'of another application'],
      [`of:${key}`, 'rpush', 'of another application'],
    ]) {
      const full = `${prefix}${name}`
      await on(command[0] ?? '', full, command[1] ?? '')
      await expect(write(), full).rejects.toMatchObject({
        outcome: 'none',
        permanent: true,
        message: expect.stringContaining(`"${full}" has a value in Redis that Holdfast did not write`),
      })
      expect(await on('type', full)).toBe(command[0] === 'set' ? 'string' : 'list')
      expect(await on('exists', key)).toBe('0')
      await on('del', full)
    }
    await write()
  })

  it('of 1,000 concurrent writes the one with the biggest token stays', async () => {
    const key = uniqueName()
    const writes = Array.from({ length: 1_000 }, (_, i) => {
      const token = base + ((i * 7_919) % 1_000)
      return fence.set(makeGrant(key, `claim ${token}`, token), key, String(token)).catch(() => {})
    })
    await Promise.all(writes)
    expect(await on('get', key)).toBe(String(base + 999))
  })
})

describe('a dataset that was lost', () => {
  it('after FLUSHALL the fence refuses tokens from before it', async () => {
    const client = await bench.connect()
    const fence = redisFence(client)
    const store = redisStore(client)
    await fence.install()
    const [old, key] = [uniqueName(), uniqueName()]
    const token = await acquireOrThrow(store, old, 'a')
    await fence.set(makeGrant(old, 'a', token), key, 'a')
    await on('flushall')
    await expect(fence.set(makeGrant(old, 'a', token), key, 'a')).rejects.toBeInstanceOf(StaleTokenError)
    const next = await acquireOrThrow(store, old, 'b')
    await fence.set(makeGrant(old, 'b', next), key, 'b')
    expect(await on('get', key)).toBe('b')
  })

  it('after FLUSHALL and another install, the fence admits the first new token, and still refuses old ones', async () => {
    const [fence, store] = [redisFence(await bench.connect()), await bench.createStore()]
    const newGrant = async (key = uniqueName()) => makeGrant(key, 'a', await acquireOrThrow(store, key, 'a'))
    await fence.install()
    const old = await newGrant()
    await on('flushall')
    await fence.install()
    await fence.set(await newGrant(), uniqueName(), 'new')
    await expect(fence.set(old, uniqueName(), 'old')).rejects.toBeInstanceOf(StaleTokenError)
  })

  it('a token older than the dataset is refused with an error that says so, and what to do', async () => {
    const fence = redisFence(await bench.connect(), { prefix: `${uniqueName('fences')}:` })
    const key = uniqueName()
    const old = Date.now() * 1_000 - 60_000_000
    const refused = { code: 'STALE_TOKEN', message: expect.stringMatching(/not called before.*call install\(\) again/) }
    await expect(fence.set(makeGrant(key, 'a', old), key, 'a')).rejects.toMatchObject(refused)
    await fence.set(makeGrant(key, 'a', base), key, 'a')
    await expect(fence.set(makeGrant(key, 'a', old), key, 'a')).rejects.toThrow(`has admitted token ${base}`)
  })

  it('tokens that are counters, as those of etcd, NATS and Kubernetes, are admitted in their order', async () => {
    const fence = redisFence(await bench.connect())
    await fence.install()
    const key = uniqueName()
    await fence.set(makeGrant(key, 'a', 2), key, 'a')
    await expect(fence.set(makeGrant(key, 'b', 1), key, 'b')).rejects.toBeInstanceOf(StaleTokenError)
    await expect(fence.set(makeGrant(key, 'b', 2), key, 'b')).rejects.toBeInstanceOf(StaleTokenError)
    await fence.set(makeGrant(key, 'b', 3), key, 'b')
  })

  it('without a birth mark the fence admits any token after a loss of its data', async () => {
    const fence = redisFence(await bench.connect(), { birthMark: false })
    const key = uniqueName()
    await fence.set(makeGrant(key, 'a', 1), key, 'a')
    await expect(fence.set(makeGrant(key, 'b', 1), key, 'b')).rejects.toBeInstanceOf(StaleTokenError)
  })
})

describe('bad input', () => {
  it('a wrong argument is refused before any command', async () => {
    const client = await bench.connect()
    const fence = redisFence(client)
    const grant = makeGrant('a', 'a', 7)
    const wrong = [
      () => fence.set({ ...grant, token: Number.NaN }, 'k', 'v'),
      () => fence.set({ ...grant, token: '7' as never }, 'k', 'v'),
      () => fence.set({ ...grant, claim: '' }, 'k', 'v'),
      () => fence.set(undefined as never, 'k', 'v'),
      () => fence.set(grant, '', 'v'),
      () => fence.set(grant, 'k', 'v', { ttlMs: 0 }),
      () => fence.set(grant, 'k', 'v', { resource: '' }),
      () => fence.run(grant, { script: undefined as never }),
      () => fence.run(grant, undefined as never),
    ]
    for (const call of wrong) await expect(call()).rejects.toBeInstanceOf(InvalidArgumentError)
    expect(() => redisFence({} as never)).toThrow(InvalidArgumentError)
    for (const prefix of ['', 'p'.repeat(129)])
      expect(() => redisFence(client, { prefix })).toThrow(InvalidArgumentError)
  })

  it('the error names the wrong argument', async () => {
    const client = await bench.connect()
    const fence = redisFence(client)
    const grant = makeGrant(uniqueName(), 'a', base)
    const script = 'return 1'
    const wrong: [option: string, call: () => Promise<unknown>][] = [
      ...[undefined, null, Number.NaN, true, 1n, {}, Buffer.from('v')].map(
        (value): [string, () => Promise<unknown>] => ['value', () => fence.set(grant, 'k', value as never)],
      ),
      ['args[1]', () => fence.run(grant, { script, args: ['a', undefined as never] })],
      ['args', () => fence.run(grant, { script, args: 'abc' as never })],
      ['keys', () => fence.run(grant, { script, keys: 'abc' as never })],
      ['keys', () => fence.del(grant, undefined as never)],
      ['key', () => fence.del(grant, ['k', 7 as never])],
    ]
    for (const [option, call] of wrong)
      await expect(call(), option).rejects.toMatchObject({ code: 'INVALID_ARGUMENT', option })
    expect(await on('exists', `holdfast-fence:of:${grant.key}`)).toBe('0')
    expect(() => redisFence(client, { birthMark: 'no' as never })).toThrow('birthMark must be true or false')
    expect(() => redisFence(client, { prefix: '{app}:' })).toThrow('prefix must not contain braces')
  })
})

it('a fence runs more different scripts than the 500 that it remembers', async () => {
  const fence = redisFence(await bench.connect(), { birthMark: false })
  const grant = makeGrant(uniqueName(), 'a', base)
  const numbers = [...Array(501).keys(), 0]
  expect(await Promise.all(numbers.map((n) => fence.run(grant, { script: `return ${n}` })))).toEqual(numbers)
})

describe('in a Cluster', () => {
  let cluster: RedisCluster
  beforeAll(async () => {
    cluster = await RedisCluster.start()
  })
  afterAll(() => cluster?.stop())

  it.each(clientKinds)('prune reaches all masters of a Cluster: $name', async (kind) => {
    const { client, close } = await kind.cluster(cluster)
    const fence = redisFence(client, { prefix: `${uniqueName('fence')}:`, birthMark: false })
    const resources = [...Array.from({ length: 40 }, (_, i) => `order:${i}`), 'x}:of:order:1']
    await Promise.all(
      resources.map((resource) => fence.run(grantWithToken(resource, OLD_TOKEN), { script: 'return 1' })),
    )
    expect([
      await fence.prune({ ...OLDER_THAN_A_WEEK, prefix: 'order:' }),
      await fence.prune(OLDER_THAN_A_WEEK),
    ]).toEqual([40, 1])
    await close()
  })

  it.each(clientKinds)('in a Cluster a fence works with any resource name: $name', async (kind) => {
    const { client, close } = await kind.cluster(cluster)
    const fence = redisFence(client)
    await fence.install()
    for (const name of ['invoice', 'a}b', '{', '{}', '{x}y', 'ä']) {
      const resource = uniqueName(name)
      const key = /[{}]/.test(resource) ? resource : `{${resource}}:paid`
      await fence.set(makeGrant(resource, 'a', base), key, 'a')
      await fence.set(makeGrant(resource, 'b', base + 1), key, 'b')
      await expect(fence.set(makeGrant(resource, 'a', base), key, 'a')).rejects.toBeInstanceOf(StaleTokenError)
    }
    await expect(fence.set(makeGrant('invoice', 'a', base), 'elsewhere', 'a')).rejects.toThrow(
      'must be in the slot of its resource',
    )
    await close()
  })
})
