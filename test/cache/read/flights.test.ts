// Namespaces with the same name share their loads, but each gets only values of its own shape.
import { expect, it } from 'vitest'
import type { NamespaceOptions } from '../../../src/cache/index.js'
import { sleep } from '../../../src/core/sleep.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { openCache, range } from '../helpers.js'

type Options = NamespaceOptions<number, string>

const LOAD_MS = 50

function openVersions(ofOlder: Options, ofNewer: Options) {
  const clock = new VirtualClock()
  const cache = openCache({ clock })
  const open = (value: string, options: Options) =>
    cache.namespace('users', { load: () => sleep(clock, LOAD_MS).then(() => value), ...options })
  return { clock, older: open('older', ofOlder), newer: open('newer', ofNewer) }
}

it.each<[string, Options]>([
  ['shapeVersion', { shapeVersion: 2 }],
  ['codec', { codec: { encode: String, decode: String } }],
])(
  'concurrent reads of namespaces that differ in their %s get their own values, with one load each',
  async (_, options) => {
    const { clock, older, newer } = openVersions({}, options)
    const reads = range(3).flatMap(() => [older.get(42), newer.get(42)])
    expect(await clock.advanceUntil(Promise.all(reads))).toEqual(range(3).flatMap(() => ['older', 'newer']))
    expect([older.stats.loads, newer.stats.loads]).toEqual([1, 1])
  },
)

it('a read finishes although a namespace of another shape loads its keys without a pause', async () => {
  const { clock, older, newer } = openVersions({ ttlMs: 0 }, { shapeVersion: 2 })
  const reads: Promise<unknown>[] = []
  let values: string[] | undefined
  for (const step of range(20)) {
    reads.push(older.get(1))
    if (step === 1) reads.push(newer.getMany([1, 1]).then((found) => (values = found)))
    await clock.advance(LOAD_MS * 0.4)
  }
  expect(values).toEqual(['newer', 'newer'])
  await clock.advanceUntil(Promise.all(reads))
})
