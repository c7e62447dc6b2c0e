// The tests of `fence.prune` that run on every engine. The age of a resource is in its token, so no test has to wait.
import { expect, it } from 'vitest'
import { StaleTokenError } from '../../src/core/errors.js'
import { type FencePruneOptions, PRUNE_BATCH_SIZE, TIMESTAMP_TOKEN_MIN } from '../../src/fence/prune.js'
import type { Grant } from '../../src/protocol/contract.js'

export const DAY_MS = 86_400_000
export const OLDER_THAN_A_WEEK = { olderThanMs: 7 * DAY_MS }
/** A token that is a timestamp in microseconds. */
const tokenOfAge = (days: number): number => (Date.now() - days * DAY_MS) * 1_000
export const OLD_TOKEN = tokenOfAge(7.1)
export const RECENT_TOKEN = tokenOfAge(6.9)
export const grantWithToken = (key: string, token: number): Grant => ({ key, token, claim: 'a', holder: 'a' })

/** A new fence, whose table does not exist yet. */
export interface PruneTarget {
  write(grant: Grant): Promise<unknown>
  /** Stores many resources faster than `write`. Called after a `write`. */
  seed(resources: readonly string[], token: number): Promise<unknown>
  /** Calls `beforeDelete` before each command that deletes. If that throws, the command fails. */
  prune(options: FencePruneOptions, beforeDelete?: () => unknown): Promise<number>
  /** The resources for which the fence stores anything. */
  stored(): Promise<string[]>
}

/** Wraps `client`, so that `before` gets the arguments of each call of `method` first. */
export function interceptMethod<Client extends object>(
  client: Client,
  method: keyof Client,
  before: (...values: unknown[]) => unknown,
): Client {
  const intercepted = async (...values: unknown[]): Promise<unknown> => {
    await before(...values)
    return Reflect.apply(client[method] as () => unknown, client, values)
  }
  return new Proxy(client, { get: (target, name) => (name === method ? intercepted : Reflect.get(target, name)) })
}

export function definePruneTests(createTarget: () => PruneTarget | Promise<PruneTarget>): void {
  it('prune deletes old timestamp tokens, and keeps recent ones, counters and Kubernetes tokens', async () => {
    const fence = await createTarget()
    const keptTokens = {
      counter: TIMESTAMP_TOKEN_MIN - 1,
      kubernetes: Math.floor(OLD_TOKEN / 1e6) * 2 ** 21, // about twice the timestamp, so it never looks old
      recent: RECENT_TOKEN,
    }
    for (const [key, token] of Object.entries({ ...keptTokens, old: OLD_TOKEN, oldest: TIMESTAMP_TOKEN_MIN })) {
      await fence.write(grantWithToken(key, token))
    }
    await fence.seed(['zero'], 0)

    expect(await fence.prune({ olderThanMs: Number.MAX_VALUE })).toBe(0)
    expect(await fence.prune(OLDER_THAN_A_WEEK)).toBe(2)
    expect((await fence.stored()).sort()).toEqual([...Object.keys(keptTokens), 'zero'])
    await expect(fence.write(grantWithToken('recent', OLD_TOKEN))).rejects.toThrow(StaleTokenError)
  })

  it('prune matches its prefix literally, and only at the start of the name', async () => {
    const fence = await createTarget()
    // Wildcards, quotes and escapes, and names that a collation may treat as equal.
    const prefixes = ['a%', 'a_', 'a*', 'a?', 'a.', 'a[b]', 'a\\', "a'$1", 'a|', '{a}', 'A', 'ä😀', 'a ', 'b']
    const unmatchedKeys = ['a', 'ab', 'x}:of:b', 'ä']
    // Each prefix matches two keys: itself, and one that continues with the highest code point and a newline.
    for (const key of [...unmatchedKeys, ...prefixes, ...prefixes.map((prefix) => `${prefix}\u{10ffff}\n`)]) {
      await fence.write(grantWithToken(key, OLD_TOKEN))
    }

    for (const prefix of prefixes) expect(await fence.prune({ ...OLDER_THAN_A_WEEK, prefix }), prefix).toBe(2)
    expect((await fence.stored()).sort()).toEqual(unmatchedKeys)
  })

  it('after an interrupted prune, the next one skips recent resources and deletes the rest', async () => {
    const fence = await createTarget()
    const moreThanOneBatch = (prefix: string) =>
      Array.from({ length: PRUNE_BATCH_SIZE + 100 }, (_, i) => `${prefix}:${i}`)
    await fence.write(grantWithToken('z', OLD_TOKEN))
    await fence.seed(moreThanOneBatch('b'), OLD_TOKEN)

    let deleteCount = 0
    const interrupted = fence.prune(OLDER_THAN_A_WEEK, () => {
      if (++deleteCount > 1) throw new Error('interrupted')
    })
    await expect(interrupted).rejects.toThrow('interrupted')

    // Gives one resource a recent token, and adds more than a batch of recent ones that sort first.
    await fence.write(grantWithToken('b:0', RECENT_TOKEN))
    const oldCount = (await fence.stored()).length - 1 // all but b:0
    await fence.seed(moreThanOneBatch('a'), RECENT_TOKEN)

    expect(await fence.prune(OLDER_THAN_A_WEEK)).toBe(oldCount)
    expect((await fence.stored()).sort()).toEqual([...moreThanOneBatch('a').sort(), 'b:0'])
    await expect(fence.write(grantWithToken('b:0', OLD_TOKEN))).rejects.toThrow(StaleTokenError)
  })

  it('if a new holder writes just before prune deletes, the old holder stays rejected', async () => {
    const fence = await createTarget()
    await fence.write(grantWithToken('order', OLD_TOKEN))
    const writeAsNewHolder = () => fence.write(grantWithToken('order', RECENT_TOKEN))

    expect(await fence.prune(OLDER_THAN_A_WEEK, writeAsNewHolder)).toBe(0)
    await expect(fence.write(grantWithToken('order', OLD_TOKEN))).rejects.toThrow(StaleTokenError)
  })

  it('a leader whose token was pruned stores it again, also with concurrent writes', async () => {
    const fence = await createTarget()
    const write = () => fence.write(grantWithToken('leader', OLD_TOKEN))
    await write().then(write)

    expect(await fence.prune(OLDER_THAN_A_WEEK)).toBe(1)
    await Promise.all([write(), write(), write()])

    await expect(fence.write(grantWithToken('leader', OLD_TOKEN - 1))).rejects.toThrow(StaleTokenError)
  })

  it('prune returns 0 before the first fenced write, and rejects invalid options', async () => {
    const fence = await createTarget()
    expect(await fence.prune(OLDER_THAN_A_WEEK)).toBe(0)

    for (const options of [undefined, {}, { olderThanMs: -1 }, { olderThanMs: '1' }, { olderThan: 1 }]) {
      await expect(fence.prune(options as never)).rejects.toThrow('olderThanMs')
    }
    await expect(fence.prune({ ...OLDER_THAN_A_WEEK, prefix: null as never })).rejects.toThrow(
      'prefix must be a string',
    )
  })
}
