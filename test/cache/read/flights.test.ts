// Namespaces with the same name share their loads, but each gets only values of its own shape: its `shapeVersion` and
// its codec.
import { expect, it } from 'vitest'
import type { NamespaceOptions } from '../../../src/cache/index.js'
import { sleep } from '../../../src/core/sleep.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { openCache, range } from '../helpers.js'

type Options = NamespaceOptions<number, string>

const LOAD_MS = 50

/** Opens two namespaces with the same name in one cache. Their loaders return 'older' and 'newer'. */
function openTwoVersions(olderOptions: Options, newerOptions: Options) {
  const clock = new VirtualClock()
  const cache = openCache({ clock })
  const openNamespace = (value: string, options: Options) =>
    cache.namespace('users', { load: () => sleep(clock, LOAD_MS).then(() => value), ...options })
  return { clock, older: openNamespace('older', olderOptions), newer: openNamespace('newer', newerOptions) }
}

it.each<[string, Options]>([
  ['shapeVersion', { shapeVersion: 2 }],
  ['codec', { codec: { encode: String, decode: String } }],
])(
  'concurrent reads of namespaces that differ in their %s get their own values, with one load each',
  async (_, options) => {
    const { clock, older, newer } = openTwoVersions({}, options)

    const reads = range(3).flatMap(() => [older.get(42), newer.get(42)])

    expect(await clock.advanceUntil(Promise.all(reads))).toEqual(range(3).flatMap(() => ['older', 'newer']))
    expect(older.stats.loads).toBe(1)
    expect(newer.stats.loads).toBe(1)
  },
)

it('a read is not starved by a namespace of another shape that loads the same key continuously', async () => {
  const { clock, older, newer } = openTwoVersions({ ttlMs: 0 }, { shapeVersion: 2 })
  const reads: Promise<unknown>[] = []
  let newerValues: string[] | undefined

  // `older` caches nothing, and its reads come faster than its loads finish, so one of its loads is always running.
  for (const step of range(20)) {
    reads.push(older.get(1))
    if (step === 1) reads.push(newer.getMany([1, 1]).then((values) => (newerValues = values)))
    await clock.advance(LOAD_MS * 0.4)
  }

  expect(newerValues).toEqual(['newer', 'newer'])
  await clock.advanceUntil(Promise.all(reads))
})
