// `redisFence` rejects the stale writes of a previous lock holder to an application's data in Redis. The tests cover
// every client, the loss of the fence's own data, invalid arguments, and a Cluster.
import type { Redis } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest'
import { InvalidArgumentError, StaleTokenError } from '../../../../src/core/errors.js'
import { type RedisFence, redisFence, redisStore } from '../../../../src/stores/redis/index.js'
import { grantWithToken, OLD_TOKEN, OLDER_THAN_A_WEEK } from '../../../fence/prune-cases.js'
import { RedisCluster, redisCli } from '../../../servers/redis.js'
import { clientKinds } from '../clients.js'
import { acquireOrThrow, makeGrant, RedisFixture, uniqueName } from '../harness.js'

const fixture = RedisFixture.forSuite()
const runCommand = (...command: string[]) => redisCli(fixture.port, ...command)

/**
 * A timestamp in µs, one hour from now. So it is above the birth mark, which is the time at which the fence first used
 * the dataset.
 */
const BASE_TOKEN = Date.now() * 1000 + 3_600_000_000

describe.each(clientKinds)('$name', (kind) => {
  let fence: RedisFence
  beforeAll(async () => {
    fence = redisFence(await fixture.connect(kind))
    await fence.install()
  })

  it('a fence admits a higher token, and rejects a lower one, or the same one with another claim', async () => {
    const key = uniqueName()
    const write = (tokenOffset: number, claim: string) =>
      fence.set(makeGrant(key, claim, BASE_TOKEN + tokenOffset), key, `${tokenOffset}${claim}`)

    await write(9, 'a')
    await write(9, 'a')
    await expect(write(9, 'b')).rejects.toBeInstanceOf(StaleTokenError)

    await write(10, 'b') // as a string, 10 would sort before 9
    await expect(write(9, 'a')).rejects.toMatchObject({
      code: 'STALE_TOKEN',
      token: BASE_TOKEN + 9,
      admitted: BASE_TOKEN + 10,
    })

    await write(100, 'c')
    await expect(write(99, 'd')).rejects.toBeInstanceOf(StaleTokenError)

    expect(await runCommand('get', key)).toBe('100c')
    expect(await runCommand('ttl', `holdfast-fence:of:${key}`)).toBe('-1') // the stored token never expires
  })

  it('set with a TTL, run and del work with the current token, and del and run reject a stale one', async () => {
    const key = uniqueName()
    const grant = makeGrant(key, 'a', BASE_TOKEN)

    await fence.set(grant, key, 1, { ttlMs: 600_000 })
    expect(Number(await runCommand('pttl', key))).toBeGreaterThan(500_000)

    expect(
      await fence.run(grant, { script: "return redis.call('INCRBY', KEYS[1], ARGV[1])", keys: [key], args: [41] }),
    ).toBe(42)
    expect(await fence.run(grant, { script: 'return nil' })).toBe(null)
    // The script does not see the fence's own keys and arguments.
    expect(await fence.run(grant, { script: 'return #KEYS + #ARGV' })).toBe(0)

    await runCommand('script', 'flush')
    expect(await fence.del(grant, [key, uniqueName()])).toBe(1)

    // The next holder writes, which makes the first grant stale.
    await fence.set(makeGrant(key, 'b', BASE_TOKEN + 1), key, 'b')
    await expect(fence.del(grant, key)).rejects.toBeInstanceOf(StaleTokenError)
    await expect(fence.run(grant, { script: "redis.call('SET', KEYS[1], 'x')", keys: [key] })).rejects.toBeInstanceOf(
      StaleTokenError,
    )
    expect(await runCommand('get', key)).toBe('b')
  })

  it("an error in the application's script reaches the caller, with an unknown outcome", async () => {
    const grant = makeGrant(uniqueName(), 'a', BASE_TOKEN)

    for (const script of ["return redis.call('NO SUCH')", 'error("mine")', "return redis.error_reply('MINE no')"]) {
      await expect(fence.run(grant, { script }), script).rejects.toMatchObject({
        outcome: 'unknown',
        message: expect.stringContaining('aborted a fenced write'),
      })
    }

    // This script does not even compile.
    await expect(fence.run(grant, { script: 'return (' })).rejects.toMatchObject({ code: 'STORE_ERROR' })
  })

  // Some of these messages look like errors of the server or the client, which would mean that nothing was applied.
  it.each(['insufficient funds', 'OUT_OF_STOCK', 'DENIED by the bank', 'BUSY account', 'The queue is full'])(
    'if a script writes and then returns the error "%s", that error is the cause, and the outcome is unknown',
    async (scriptError) => {
      const key = uniqueName()
      const script = "redis.call('SET', KEYS[1], 'written') return { err = ARGV[1] }"

      const run = fence.run(makeGrant(key, 'a', BASE_TOKEN), { script, keys: [key], args: [scriptError] })

      await expect(run).rejects.toMatchObject({
        code: 'STORE_ERROR',
        outcome: 'unknown',
        permanent: false,
        message: expect.stringContaining(`your script aborted a fenced write (${scriptError})`),
        cause: { message: scriptError },
      })
      expect(await runCommand('get', key)).toBe('written')
    },
  )

  it('del accepts 9,000 keys or none, and checks the token even if the list is empty', async () => {
    const key = uniqueName()
    const resource = uniqueName()
    const grant = makeGrant(resource, 'a', BASE_TOKEN)
    // More keys than Lua can unpack into one command. Only the last one exists.
    const keys = Array.from({ length: 9_000 }, (_, i) => `${key}:${i}`)
    await fence.set(grant, keys[8_999] ?? '', 'x')

    expect(await fence.del(grant, keys)).toBe(1)
    expect(await fence.del(grant, [])).toBe(0)

    await fence.set(makeGrant(resource, 'b', BASE_TOKEN + 1), key, 'b')
    await expect(fence.del(grant, [])).rejects.toBeInstanceOf(StaleTokenError)
  })

  it("if one of the fence's keys has a value that Holdfast did not write, a write fails and keeps it", async () => {
    const prefix = `${uniqueName('fences')}:`
    const prefixedFence = redisFence(await fixture.connect(kind), { prefix })
    const key = uniqueName()
    const write = () => prefixedFence.set(makeGrant(key, 'a', BASE_TOKEN), key, 'a')

    // A foreign string or list takes the place of the birth mark, or of the resource's token.
    for (const [suffix, command] of [
      ['birth', 'set'],
      ['birth', 'rpush'],
      [`of:${key}`, 'set'],
      [`of:${key}`, 'rpush'],
    ] as const) {
      const fenceKey = `${prefix}${suffix}`
      await runCommand(command, fenceKey, 'of another application')

      await expect(write(), fenceKey).rejects.toMatchObject({
        outcome: 'none',
        permanent: true,
        message: expect.stringContaining(`"${fenceKey}" has a value in Redis that Holdfast did not write`),
      })
      expect(await runCommand('type', fenceKey)).toBe(command === 'set' ? 'string' : 'list')
      expect(await runCommand('exists', key)).toBe('0')

      await runCommand('del', fenceKey)
    }

    // Without the foreign values, the same write succeeds.
    await write()
  })

  it('after 1,000 concurrent writes, the key has the value of the highest token', async () => {
    const key = uniqueName()

    const writes = Array.from({ length: 1_000 }, (_, i) => {
      const token = BASE_TOKEN + ((i * 7_919) % 1_000) // the prime shuffles the offsets 0 to 999
      return fence.set(makeGrant(key, `claim ${token}`, token), key, String(token)).catch(() => {})
    })
    await Promise.all(writes)

    expect(await runCommand('get', key)).toBe(String(BASE_TOKEN + 999))
  })
})

// If Redis loses its data, the stored tokens are lost too. The fence then compares a token with the birth mark instead.
describe('the birth mark', () => {
  it('after FLUSHALL, the fence rejects a token from before it, and admits a new one', async () => {
    const client = await fixture.connect()
    const fence = redisFence(client)
    const store = redisStore(client)
    await fence.install()
    const resource = uniqueName()
    const key = uniqueName()
    const oldToken = await acquireOrThrow(store, resource, 'a')
    await fence.set(makeGrant(resource, 'a', oldToken), key, 'a')

    await runCommand('flushall')

    await expect(fence.set(makeGrant(resource, 'a', oldToken), key, 'a')).rejects.toBeInstanceOf(StaleTokenError)
    const newToken = await acquireOrThrow(store, resource, 'b')
    await fence.set(makeGrant(resource, 'b', newToken), key, 'b')
    expect(await runCommand('get', key)).toBe('b')
  })

  it('after FLUSHALL and another install(), the fence admits the first new token, and rejects an old one', async () => {
    const fence = redisFence(await fixture.connect())
    const store = await fixture.createStore()
    const acquireGrant = async (key = uniqueName()) => makeGrant(key, 'a', await acquireOrThrow(store, key, 'a'))
    await fence.install()
    const oldGrant = await acquireGrant()

    await runCommand('flushall')
    await fence.install()

    await fence.set(await acquireGrant(), uniqueName(), 'new')
    await expect(fence.set(oldGrant, uniqueName(), 'old')).rejects.toBeInstanceOf(StaleTokenError)
  })

  it('the error for a token that is older than the dataset advises install(), until a token is stored', async () => {
    const fence = redisFence(await fixture.connect(), { prefix: `${uniqueName('fences')}:` })
    const key = uniqueName()
    const minuteOldToken = Date.now() * 1_000 - 60_000_000

    await expect(fence.set(makeGrant(key, 'a', minuteOldToken), key, 'a')).rejects.toMatchObject({
      code: 'STALE_TOKEN',
      message: expect.stringMatching(/not called before.*call install\(\) again/),
    })

    await fence.set(makeGrant(key, 'a', BASE_TOKEN), key, 'a')
    await expect(fence.set(makeGrant(key, 'a', minuteOldToken), key, 'a')).rejects.toThrow(
      `has admitted token ${BASE_TOKEN}`,
    )
  })

  it('counter tokens, as from etcd, NATS and Kubernetes, are compared only with each other', async () => {
    const fence = redisFence(await fixture.connect())
    await fence.install()
    const key = uniqueName()

    await fence.set(makeGrant(key, 'a', 2), key, 'a')

    await expect(fence.set(makeGrant(key, 'b', 1), key, 'b')).rejects.toBeInstanceOf(StaleTokenError)
    await expect(fence.set(makeGrant(key, 'b', 2), key, 'b')).rejects.toBeInstanceOf(StaleTokenError)
    await fence.set(makeGrant(key, 'b', 3), key, 'b')
  })

  it('with birthMark: false, the fence admits any token for a resource that has no stored token', async () => {
    const fence = redisFence(await fixture.connect(), { birthMark: false })
    const key = uniqueName()

    await fence.set(makeGrant(key, 'a', 1), key, 'a')
    await expect(fence.set(makeGrant(key, 'b', 1), key, 'b')).rejects.toBeInstanceOf(StaleTokenError)

    // The birth mark would admit a counter too, but not a timestamp from before the server started.
    const otherKey = uniqueName()
    await fence.set(makeGrant(otherKey, 'a', OLD_TOKEN), otherKey, 'old')
    expect(await runCommand('get', otherKey)).toBe('old')
  })
})

describe('invalid arguments', () => {
  it('an invalid argument causes an InvalidArgumentError before any command is sent', async () => {
    const client = (await fixture.connect()) as Redis
    await client.ping() // finishes the handshake, whose commands must not count
    const sendCommand = vi.spyOn(client, 'sendCommand')
    const fence = redisFence(client)
    const grant = makeGrant('a', 'a', 7)

    const invalidCalls = [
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
    for (const call of invalidCalls) await expect(call()).rejects.toBeInstanceOf(InvalidArgumentError)

    expect(() => redisFence({} as never)).toThrow(InvalidArgumentError)
    // A prefix may have 1 to 128 characters.
    for (const prefix of ['', 'p'.repeat(129)])
      expect(() => redisFence(client, { prefix })).toThrow(InvalidArgumentError)

    expect(sendCommand).not.toHaveBeenCalled()
  })

  it('the error for an invalid argument names that argument, and no token is stored', async () => {
    const client = await fixture.connect()
    const fence = redisFence(client)
    const grant = makeGrant(uniqueName(), 'a', BASE_TOKEN)
    const script = 'return 1'

    const invalidCalls: [option: string, call: () => Promise<unknown>][] = [
      ...[undefined, null, Number.NaN, true, 1n, {}, Buffer.from('v')].map(
        (value): [string, () => Promise<unknown>] => ['value', () => fence.set(grant, 'k', value as never)],
      ),
      ['args[1]', () => fence.run(grant, { script, args: ['a', undefined as never] })],
      ['args', () => fence.run(grant, { script, args: 'abc' as never })],
      ['keys', () => fence.run(grant, { script, keys: 'abc' as never })],
      ['keys', () => fence.del(grant, undefined as never)],
      ['key', () => fence.del(grant, ['k', 7 as never])],
    ]
    for (const [option, call] of invalidCalls)
      await expect(call(), option).rejects.toMatchObject({ code: 'INVALID_ARGUMENT', option })
    expect(await runCommand('exists', `holdfast-fence:of:${grant.key}`)).toBe('0')

    expect(() => redisFence(client, { birthMark: 'no' as never })).toThrow('birthMark must be true or false')
    expect(() => redisFence(client, { prefix: '{app}:' })).toThrow('prefix must not contain braces')
  })
})

it('a fence can run more distinct scripts than the 500 that it caches', async () => {
  const fence = redisFence(await fixture.connect(), { birthMark: false })
  const grant = makeGrant(uniqueName(), 'a', BASE_TOKEN)
  const numbers = [...Array(501).keys(), 0] // the first script runs again after its eviction

  const results = await Promise.all(numbers.map((number) => fence.run(grant, { script: `return ${number}` })))

  expect(results).toEqual(numbers)
})

describe('in a Cluster', () => {
  let cluster: RedisCluster
  beforeAll(async () => {
    cluster = await RedisCluster.start()
  })
  afterAll(() => cluster?.stop())

  it.each(clientKinds)('prune deletes old tokens on all masters of a Cluster: $name', async (kind) => {
    const { client, close } = await kind.cluster(cluster)
    const fence = redisFence(client, { prefix: `${uniqueName('fence')}:`, birthMark: false })
    // The key of the last resource matches the SCAN pattern for the prefix "order:", but its name has another prefix.
    const resources = [...Array.from({ length: 40 }, (_, i) => `order:${i}`), 'x}:of:order:1']
    await Promise.all(
      resources.map((resource) => fence.run(grantWithToken(resource, OLD_TOKEN), { script: 'return 1' })),
    )

    expect(await fence.prune({ ...OLDER_THAN_A_WEEK, prefix: 'order:' })).toBe(40)
    expect(await fence.prune(OLDER_THAN_A_WEEK)).toBe(1)

    await close()
  })

  it.each(clientKinds)(
    "in a Cluster, a fence works with any resource name, and rejects a key outside the resource's slot: $name",
    async (kind) => {
      const { client, close } = await kind.cluster(cluster)
      const fence = redisFence(client)
      await fence.install()

      for (const name of ['invoice', 'a}b', '{', '{}', '{x}y', 'ä']) {
        const resource = uniqueName(name)
        // The key must be in the resource's slot. A name with braces cannot serve as a hash tag, so it is its own key.
        const key = /[{}]/.test(resource) ? resource : `{${resource}}:paid`
        await fence.set(makeGrant(resource, 'a', BASE_TOKEN), key, 'a')
        await fence.set(makeGrant(resource, 'b', BASE_TOKEN + 1), key, 'b')
        await expect(fence.set(makeGrant(resource, 'a', BASE_TOKEN), key, 'a')).rejects.toBeInstanceOf(StaleTokenError)
      }

      await expect(fence.set(makeGrant('invoice', 'a', BASE_TOKEN), 'elsewhere', 'a')).rejects.toThrow(
        'must be in the slot of its resource',
      )
      await close()
    },
  )
})
