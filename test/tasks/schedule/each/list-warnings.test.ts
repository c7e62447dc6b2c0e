// The warnings about the whole list of a set: its invalid rows, and an empty list. In virtual time.
import { expect, it } from 'vitest'
import { captureWarnings } from '../../../core/capture-warnings.js'
import { MINUTE, SECOND } from '../../health/observed-cluster.js'
import { HOURLY_AT_10, TenantCluster } from './tenant-cluster.js'

const NO_LISTENER = { onEvent: undefined }
const range = (count: number): number[] => Array.from({ length: count }, (_, id) => id)

function printedWith(code: string): () => string[] {
  const printed = captureWarnings()
  return () => printed.filter((line) => line.startsWith(`HOLDFAST_${code}:`))
}

it('one warning has the count and the first 100 invalid ids, and another follows only for further ids', async () => {
  const [world, printed] = [new TenantCluster(), printedWith('LIST_BROKEN')]
  world.upsertEntries('at noon', ...range(120))
  world.startWorker({}, NO_LISTENER)
  await world.advance(3 * MINUTE)
  const ids = range(100).map((id) => `"${id}"`)
  expect(printed()).toEqual([expect.stringContaining(`120 entries do not run: ${ids.join(', ')} and 20 more. `)])

  const warningsAfter = async (edit: () => void): Promise<string[]> => {
    const { length } = printed()
    edit()
    await world.advance(2 * MINUTE)
    return printed().slice(length)
  }
  expect(await warningsAfter(() => world.rows.reverse())).toEqual([])
  expect(await warningsAfter(() => world.upsertEntries('at noon', 'new'))).toEqual([
    expect.stringContaining('121 entries'),
  ])
  expect(await warningsAfter(() => world.upsertEntries(HOURLY_AT_10, ...range(100)))).toEqual([
    expect.stringMatching(/21 ent.*"new"/),
  ])
  expect(await warningsAfter(() => world.upsertEntries(HOURLY_AT_10, 100))).toEqual([])
})

it.each([
  [false, 0],
  [true, 1],
])(
  'with a listener and keepWarnings %s, %i warnings sum up the invalid rows, and no event',
  async (keepWarnings, count) => {
    const [world, printed] = [new TenantCluster(), printedWith('LIST_BROKEN')]
    world.upsertEntries('at noon', 1)
    world.startWorker({}, { keepWarnings })
    await world.advance(MINUTE)
    expect(printed()).toHaveLength(count)
    expect(world.warningEvents).toMatchObject([{ type: 'schedule-misconfigured', key: 'sync:1' }])
  },
)

it('each time that a list becomes empty, one warning says when the records will be deleted', async () => {
  const [world, printed] = [new TenantCluster(), printedWith('LIST_EMPTY')]
  const { refresh } = world.startWorker({}, NO_LISTENER)
  await world.advance(3 * MINUTE)
  expect(printed()).toEqual([])
  for (const count of [1, 2]) {
    world.upsertEntries(HOURLY_AT_10, 1)
    await world.advance(MINUTE)
    world.rows = []
    await world.advanceUntilSettled(refresh())
    expect(printed()).toEqual(Array(count).fill(expect.stringMatching(/"sync" is empty, .* deleted in about 30 s/)))
    await world.advance(29 * SECOND)
    expect(await world.readScheduleDetails(1)).toBeDefined()
    await world.advance(16 * SECOND)
    expect(await world.readScheduleDetails(1)).toBeUndefined()
    await world.advance(3 * MINUTE)
    expect(printed()).toHaveLength(count)
  }
})

it('a process whose list is empty from its start warns once if the store has records, even with a listener', async () => {
  const [world, printed] = [new TenantCluster(), printedWith('LIST_EMPTY')]
  world.upsertEntries(HOURLY_AT_10, 1, 2)
  const old = world.startWorker()
  await world.advance(MINUTE)
  await world.advanceUntilSettled(old.leases.close())
  world.rows = []
  world.startWorker()
  await world.advance(5 * MINUTE)
  expect([printed().length, world.warningEvents]).toEqual([1, []])
})
