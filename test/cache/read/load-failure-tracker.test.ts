// With `staleIfErrorMs`, a failure belongs to its key unless failures are widespread.
import { expect, it } from 'vitest'
import { VirtualClock } from '../../../src/testing/clock.js'
import { openCache, range } from '../helpers.js'

const fail = () => Promise.reject(new Error('no such row'))
const hang = () => new Promise<never>(() => {})

/** A value is the time of its load. All 16 keys are cached and expired. */
async function setUp(option: 'load' | 'loadMany', stale: object = { staleIfErrorMs: 3_600_000 }) {
  const clock = new VirtualClock()
  const database = { broken: [] as number[], fault: fail }
  const loadMany = async (ids: readonly number[]) => {
    if (ids.some((id) => database.broken.includes(id))) await database.fault()
    return ids.map((id) => [id, clock.monoMs()] as const)
  }
  const load = async (id: number) => (await loadMany([id]))[0]?.[1]
  const loader = option === 'load' ? { load } : { loadMany }
  const rows = openCache({ clock }).namespace<number, number | undefined>('rows', { ttlMs: 1_000, ...stale, ...loader })
  await rows.getMany(range(16))
  await clock.advance(60_000)
  const ageOf = async (id: number) => -((await rows.get(id)) as number) + clock.monoMs()
  return { clock, database, rows, ageOf }
}

it.each([
  ['one key that fails', 1, fail],
  ['one key that hangs', 1, hang],
  ['three keys that fail', 3, fail],
])('%s does not make a read of another key stale', async (_, count, fault) => {
  const { clock, database, rows, ageOf } = await setUp('load')
  Object.assign(database, { broken: range(count), fault })
  await clock.advanceUntil(rows.getMany(range(count)))
  for (const round of range(100)) {
    await rows.getMany(range(count))
    expect(await ageOf(8 + (round % 8))).toBeLessThanOrEqual(1_000)
    await clock.advance(300)
  }
})

it('many broken keys that are read often do not keep other keys stale', async () => {
  const { clock, database, rows, ageOf } = await setUp('load')
  Object.assign(database, { broken: range(8), fault: hang })
  await clock.advanceUntil(rows.getMany(range(8)))
  for (const round of range(100)) {
    await rows.getMany(range(8))
    const ageMs = await ageOf(8 + (round % 8))
    if (round > 0) expect(ageMs).toBeLessThanOrEqual(1_000)
    await clock.advance(300)
  }
})

it.each([{ staleIfErrorMs: 3_600_000 }, { staleWhileRevalidateMs: 3_600_000 }])(
  'with %j, a key that fails loadMany is separated from the keys that are read with it',
  async (stale) => {
    const { clock, database, rows } = await setUp('loadMany', stale)
    database.broken = [5]
    for (const round of range(50)) {
      const values = await rows.getMany(range(16))
      const old = range(16).filter((id) => clock.monoMs() - (values[id] as number) > 1_500)
      if (round > 5) expect(old).toEqual([5])
      await clock.advance(200)
    }
  },
)

it('a read that joins a batch does not get the error of another key', async () => {
  const { database, rows } = await setUp('loadMany', {})
  database.broken = [0]
  const results = await Promise.allSettled([rows.getMany([0, 1]), rows.get(1)])
  expect(results.map(({ status }) => status)).toEqual(['rejected', 'fulfilled'])
})

it.each(['load', 'loadMany'] as const)(
  'if every %s fails, the database gets two loads a second, and values are fresh soon after it is back',
  async (option) => {
    const { clock, database, rows, ageOf } = await setUp(option)
    const readFor = async (ms: number) => {
      for (const _ of range(ms / 100)) await rows.getMany(range(16)).then(() => clock.advance(100))
    }
    database.broken = range(16)
    await readFor(1_000)
    const { loads } = rows.stats
    await readFor(30_000)
    expect(rows.stats.loads - loads).toBeLessThanOrEqual(60)
    database.broken = []
    await readFor(2_000)
    for (const id of range(16)) expect(await ageOf(id)).toBeLessThanOrEqual(1_000)
  },
)
