// The options and keys that a client accepts, and the defaults. Invalid input is rejected with the option's name and
// value, before anything is sent to the store.
import { describe, expect, it } from 'vitest'
import { checkHolder, checkKey } from '../../src/core/keys.js'
import { createLeases, InvalidArgumentError } from '../../src/index.js'
import { memoryStore } from '../../src/stores/memory/index.js'
import { createClientFixture } from './fixture.js'

function catchInvalidArgument(run: () => unknown): InvalidArgumentError {
  try {
    run()
  } catch (error) {
    if (error instanceof InvalidArgumentError) return error
    throw error
  }
  throw new Error('expected an InvalidArgumentError, but nothing was thrown')
}

const durationOptions = ['ttlMs', 'marginMs', 'renewEveryMs', 'callTimeoutMs', 'maxHoldMs', 'minHoldMs', 'waitMs']
const invalidDurations = [Number.NaN, -1, Number.NEGATIVE_INFINITY, '1000', null, true, {}, 5n]
const nonZeroOptions = ['ttlMs', 'renewEveryMs', 'callTimeoutMs', 'maxHoldMs']
const finiteOptions = ['ttlMs', 'marginMs', 'renewEveryMs', 'callTimeoutMs', 'minHoldMs']

const invalidOptions: [string, unknown][] = [
  ...durationOptions.flatMap((option) => invalidDurations.map((value): [string, unknown] => [option, value])),
  ...nonZeroOptions.map((option): [string, unknown] => [option, 0]),
  ...finiteOptions.map((option): [string, unknown] => [option, Number.POSITIVE_INFINITY]),
  ['ttlMs', 1e15], // above the limit of ten years
  ['minHoldMs', 1e15],
  ['renew', 'no'],
  ['renew', null],
  ['retry', null],
  ['retry', { delayMs: 5 }],
  ['meta', () => 1],
  ['meta', 5n],
  ['meta', 'x'.repeat(4_096)], // with its quotes, the JSON exceeds the limit of 4 KiB
]

describe('an invalid option', () => {
  it.each(invalidOptions)('createLeases rejects %s: %s', (option, value) => {
    const error = catchInvalidArgument(() => createLeases({ store: memoryStore(), [option]: value }))

    expect(error).toMatchObject({ option, value, code: 'INVALID_ARGUMENT' })
    expect(error.message.startsWith(`${option} `)).toBe(true)
  })

  it.each(invalidOptions)('a call rejects %s: %s before anything is sent', async (option, value) => {
    const { net, client } = createClientFixture()
    const leases = client()
    const options = { [option]: value }
    const calls = [
      () => leases.acquire('k', options),
      () => leases.hold('k', options, () => 1),
      () => leases.coalesce('k', options, () => 1),
      // These calls never wait, so `waitMs` and `retry` do not apply to them.
      ...(option === 'waitMs' || option === 'retry'
        ? []
        : [
            () => leases.tryAcquire('k', options),
            () => leases.tryHold('k', options, () => 1),
            () => leases.adopt({ key: 'k', token: 1, claim: 'c', holder: 'h' }, options),
          ]),
    ]

    for (const call of calls) await expect(call()).rejects.toMatchObject({ code: 'INVALID_ARGUMENT', option, value })
    expect(net.calls).toEqual([])
  })

  it.each([
    ['signal', 'stop'],
    ['signal', null],
    ['signal', {}],
  ])('acquire rejects %s: %s before anything is sent', async (option, value) => {
    const { net, client } = createClientFixture()

    await expect(client().acquire('k', { [option]: value })).rejects.toMatchObject({ option, value })
    expect(net.calls).toEqual([])
  })

  it.each([
    ['store', undefined],
    ['store', null],
    ['store', {}],
    ['store', 'sqlite:leases.db'],
    ['prefix', 5],
    ['prefix', null],
    ['prefix', 'a\0b'],
    ['prefix', '\ud800'],
    ['prefix', 'x'.repeat(513)],
    ['holder', ''],
    ['holder', null],
    ['holder', 5],
    ['holder', 'x'.repeat(257)],
    ['holder', 'a\0b'],
    ['onEvent', 'log'],
    ['onEvent', null],
    ['maxLocalWaiters', -1],
    ['maxLocalWaiters', 1.5],
    ['maxLocalWaiters', null],
    ['maxHandovers', Number.NaN],
    ['maxHandovers', '16'],
    ['drainMs', -1],
    ['drainMs', null],
    ['drainMs', Number.POSITIVE_INFINITY],
    ['closeStore', 'false'],
    ['closeStore', null],
    ['clock', null],
    ['clock', Date],
    ['random', Math],
  ])('createLeases rejects %s: %s', (option, value) => {
    const error = catchInvalidArgument(() => createLeases({ store: memoryStore(), [option]: value }))

    expect(error).toMatchObject({ option, value })
  })

  it('a store that implements another version of the store contract is rejected', () => {
    const store = { ...memoryStore(), contract: 2 as never }

    expect(catchInvalidArgument(() => createLeases({ store }))).toMatchObject({ option: 'store' })
  })

  it.each([5_000, 'options', null])('options that are not an object (%s) are rejected', async (options) => {
    const { net, client } = createClientFixture()
    const leases = client()

    for (const call of [
      leases.acquire('k', options as never),
      leases.tryAcquire('k', options as never),
      leases.hold('k', options as never, () => 1),
    ])
      await expect(call).rejects.toMatchObject({ option: 'options', value: options })
    expect(catchInvalidArgument(() => createLeases(options as never))).toMatchObject({ option: 'options' })
    expect(net.calls).toEqual([])
  })

  it.each([undefined, 'work', {}])('work that is not a function (%s) is rejected', async (work) => {
    const { net, client } = createClientFixture()
    const leases = client()

    await expect(leases.hold('k', work as never)).rejects.toMatchObject({ option: 'work', value: work })
    await expect(leases.tryHold('k', {}, work as never)).rejects.toMatchObject({ option: 'work' })
    await expect(leases.coalesce('k', {}, work as never)).rejects.toMatchObject({ option: 'work' })
    expect(net.calls).toEqual([])
  })
})

describe('combinations of options', () => {
  it.each([
    ['marginMs', { ttlMs: 1_000, marginMs: 1_000 }],
    // The TTL must be above the margin, whose default is at least 20 ms.
    ['ttlMs', { ttlMs: 20 }],
    ['ttlMs', { ttlMs: 1e-3 }],
    // `renewEveryMs + callTimeoutMs` must be below `ttlMs - marginMs`, so that a slow renewal finishes in time.
    ['ttlMs', { ttlMs: 50 }],
    ['ttlMs', { ttlMs: 1_000, renewEveryMs: 900 }],
    ['ttlMs', { ttlMs: 1_000, callTimeoutMs: 400 }],
    ['ttlMs', { ttlMs: 1_000, marginMs: 400 }],
    ['minHoldMs', { minHoldMs: 2_000, maxHoldMs: 1_000 }],
  ])('createLeases rejects %s in the combination %j', (option, options) => {
    expect(catchInvalidArgument(() => createLeases({ store: memoryStore(), ...options }))).toMatchObject({ option })
  })

  it("a call's options are checked together with the client's", async () => {
    const { net, client } = createClientFixture()
    const leases = client({ ttlMs: 10_000, marginMs: 3_500 })

    await expect(leases.acquire('k', { ttlMs: 3_000 })).rejects.toMatchObject({ option: 'marginMs', value: 3_500 })
    await expect(leases.acquire('k', { renewEveryMs: 6_000 })).rejects.toMatchObject({ option: 'ttlMs' })
    expect(net.calls).toEqual([])
  })

  it('with renew: false, renewEveryMs need not fit into the TTL', async () => {
    const { client } = createClientFixture()

    const lease = await client().acquire('k', { ttlMs: 50, renew: false })

    expect(lease.remainingMs).toBe(30) // the TTL minus the smallest default margin, 20 ms
  })

  it("a TTL below the store's minimum is rejected", () => {
    const memory = memoryStore()
    const store = { ...memory, capabilities: { ...memory.capabilities, ttlMsMin: 1_000 } }

    expect(catchInvalidArgument(() => createLeases({ store, ttlMs: 999 }))).toMatchObject({
      option: 'ttlMs',
      value: 999,
    })
  })
})

describe('defaults', () => {
  it('by default, a lease has a TTL of 30 s and a margin of 3 s, and is renewed once within 15 s', async () => {
    const { clock, net, client } = createClientFixture()
    const leases = client()

    const lease = await leases.acquire('k')
    expect(net.callsOf('acquire')[0]?.request.ttlMs).toBe(30_000)
    expect(lease.remainingMs).toBe(27_000)

    await clock.advance(15_000)
    expect(net.callsOf('renew')).toHaveLength(1)
  })

  it("an option that is missing or undefined in a call gets the client's value", async () => {
    const { net, client } = createClientFixture()
    const clientOptions = { ttlMs: 8_000, meta: { by: 'client' } }
    const leases = client(clientOptions)
    clientOptions.ttlMs = 1 // has no effect, because the client has copied its options

    await leases.acquire('a')
    await leases.acquire('b', { ttlMs: undefined })
    await leases.acquire('c', { ttlMs: 4_000, meta: null })

    const sentOptions = net.callsOf('acquire').map(({ request }) => [request.ttlMs, request.meta])
    expect(sentOptions).toEqual([
      [8_000, { by: 'client' }],
      [8_000, { by: 'client' }],
      [4_000, null],
    ])
  })

  it('a fractional TTL is rounded up before it is stored', async () => {
    const { memory, client } = createClientFixture()

    await client().acquire('k', { ttlMs: 1_234.5 })

    expect(await memory.inspect('k')).toMatchObject({ ttlMs: 1_235, remainingMs: 1_235 })
  })

  it('the default holder is host:pid', async () => {
    const { clock, memory, net } = createClientFixture()
    const leases = createLeases({ store: net, clock })

    await leases.acquire('k', { ttlMs: 1_000, renew: false })

    expect((await memory.inspect('k'))?.holder).toMatch(new RegExp(`^.+:${process.pid}$`))
  })
})

describe('keys and holder names', () => {
  const unusualKeys = [
    ' ',
    'a b',
    'user:42',
    'a.b.*.>',
    '{',
    '}{a',
    '{}a',
    '{a}b{c}',
    'é'.repeat(33),
    '😀',
    'a\nb',
    '__proto__',
  ]
  // The limit is 512 bytes of UTF-8, in which 'é' takes two bytes and '😀' takes four.
  const longKeys = ['x'.repeat(64), 'x'.repeat(65), 'x'.repeat(256), 'x'.repeat(512), 'é'.repeat(256), '😀'.repeat(128)]
  const invalidKeys = [
    '',
    'a\0b',
    '\0',
    'x'.repeat(513),
    'é'.repeat(257),
    `${'😀'.repeat(128)}x`,
    '\ud83d', // an unpaired surrogate, which UTF-8 cannot encode
    'a\ude00',
    'x'.repeat(5_000),
  ]

  it.each([...unusualKeys, ...longKeys])('%j is a valid key and comes back unchanged', async (key) => {
    const { memory, client } = createClientFixture()
    const leases = client()

    const lease = await leases.acquire(key)
    expect(lease.key).toBe(key)
    expect(lease.grant.key).toBe(key)
    expect((await memory.inspect(key))?.key).toBe(key)

    // A different key with the same beginning is still free.
    expect(await leases.tryAcquire(`${key.slice(0, 4)}.`)).not.toBeNull()

    await lease.renew()
    expect(await lease.release()).toEqual({ is: 'released' })
  })

  it.each([...invalidKeys, undefined, null, 5, {}, new Set('k')])(
    'the key %j is rejected without a request',
    async (key) => {
      const { net, client } = createClientFixture()
      const leases = client()

      for (const call of [
        leases.acquire(key as string),
        leases.tryAcquire(key as string),
        leases.hold(key as string, () => 1),
        leases.tryHold(key as string, () => 1),
        leases.coalesce(key as string, () => 1),
      ])
        await expect(call).rejects.toMatchObject({ code: 'INVALID_ARGUMENT', option: 'key', value: key })
      expect(net.calls).toEqual([])
    },
  )

  it("the prefix counts towards a key's length, but does not appear in lease.key", async () => {
    const { net, client } = createClientFixture()
    const leases = client({ prefix: 'p'.repeat(500) })

    expect((await leases.acquire('x'.repeat(12))).key).toBe('x'.repeat(12))
    await expect(leases.acquire('x'.repeat(13))).rejects.toMatchObject({ option: 'key' })
    expect(net.callsOf('acquire')).toHaveLength(1)
  })

  it("a key that is longer than the store's own limit is rejected", async () => {
    const memory = memoryStore()
    const store = { ...memory, capabilities: { ...memory.capabilities, keyBytesMax: 63 } }
    const leases = createClientFixture().client({ store })

    expect((await leases.acquire('x'.repeat(63), { renew: false })).held).toBe(true)
    await expect(leases.acquire('x'.repeat(64))).rejects.toMatchObject({ option: 'key' })
  })

  it('checkKey and checkHolder accept valid names and reject invalid ones', () => {
    expect(() => checkKey('key', 'k')).not.toThrow()
    expect(() => checkKey('key', 'xxxx', 3)).toThrow(/at most 3 bytes/)

    expect(() => checkHolder('host:1')).not.toThrow()
    expect(() => checkHolder('\ud800')).toThrow(InvalidArgumentError)
  })
})
