// @module-tag isolated
// The warnings about a schedule set's list as a whole: a summary of its invalid rows, and an empty list. Time is
// virtual.
import { expect, it } from 'vitest'
import { captureWarnings } from '../../../core/capture-warnings.js'
import { MINUTE } from '../../health/observed-cluster.js'
import { HOURLY_AT_10, TenantCluster } from './tenant-cluster.js'

const INVALID_CRON = 'at noon'
const range = (count: number): number[] => Array.from({ length: count }, (_, id) => id)

/** Captures all warnings, and returns a function that lists those with the code `HOLDFAST_<code>` so far. */
function watchWarnings(code: string): () => string[] {
  const allWarnings = captureWarnings()
  return () => allWarnings.filter((line) => line.startsWith(`HOLDFAST_${code}:`))
}

it('one warning counts the invalid rows and names the first 100, and only new ids cause another', async () => {
  const cluster = new TenantCluster()
  const warnings = watchWarnings('LIST_BROKEN')
  cluster.upsertEntries(INVALID_CRON, ...range(120))

  cluster.startWorker()
  await cluster.advance(3 * MINUTE)
  const quotedIds = range(100).map((id) => `"${id}"`)
  expect(warnings()).toEqual([expect.stringContaining(`120 entries do not run: ${quotedIds.join(', ')} and 20 more. `)])

  const newWarningsAfter = async (edit: () => void): Promise<string[]> => {
    const countBefore = warnings().length
    edit()
    await cluster.advance(2 * MINUTE)
    return warnings().slice(countBefore)
  }
  expect(await newWarningsAfter(() => cluster.rows.reverse())).toEqual([])
  expect(await newWarningsAfter(() => cluster.upsertEntries(INVALID_CRON, 'new'))).toEqual([
    expect.stringContaining('121 entries'),
  ])

  // Fixing the first 100 rows reveals ids that no warning has named yet. Fixing one more reveals none.
  expect(await newWarningsAfter(() => cluster.upsertEntries(HOURLY_AT_10, ...range(100)))).toEqual([
    expect.stringMatching(/21 ent.*"new"/),
  ])
  expect(await newWarningsAfter(() => cluster.upsertEntries(HOURLY_AT_10, 100))).toEqual([])
})

it('the summary of invalid rows is printed despite a listener, and emits no event', async () => {
  const cluster = new TenantCluster()
  const warnings = watchWarnings('LIST_BROKEN')
  cluster.upsertEntries(INVALID_CRON, 1)

  cluster.startWorker()
  await cluster.advance(MINUTE)

  expect(warnings()).toHaveLength(1)
  // The only event is about the row itself.
  expect(cluster.warningEvents).toMatchObject([{ type: 'schedule-misconfigured', key: 'sync:1' }])
})

it('each time that a list becomes empty, one warning says how long the records are kept', async () => {
  const cluster = new TenantCluster()
  const warnings = watchWarnings('LIST_EMPTY')

  // An empty list is normal in a new application.
  const { refresh } = cluster.startWorker()
  await cluster.advance(3 * MINUTE)
  expect(warnings()).toEqual([])

  for (const round of [1, 2]) {
    cluster.upsertEntries(HOURLY_AT_10, 1)
    await cluster.advance(MINUTE)
    cluster.rows = []
    await cluster.advanceUntilSettled(refresh())
    expect(warnings()).toEqual(Array(round).fill(expect.stringMatching(/"sync" is empty, .* kept for a week/)))

    await cluster.advance(3 * MINUTE)
    expect(warnings()).toHaveLength(round)
  }
})

it('a process that starts with an empty list warns once if the store has records', async () => {
  const cluster = new TenantCluster()
  const warnings = watchWarnings('LIST_EMPTY')
  cluster.upsertEntries(HOURLY_AT_10, 1, 2)
  const oldWorker = cluster.startWorker()
  await cluster.advance(MINUTE)
  await cluster.advanceUntilSettled(oldWorker.leases.close())

  cluster.rows = []
  cluster.startWorker()
  await cluster.advance(5 * MINUTE)

  expect(warnings()).toHaveLength(1)
  expect(cluster.warningEvents).toEqual([])
})
