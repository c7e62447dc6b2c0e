// A leader's function that starts a timer or a worker and returns no promise must not lose its lease, or every other
// candidate would start that work too. Time is virtual.
import { expect, it } from 'vitest'
import type { Leases } from '../../src/index.js'
import { Cluster } from './cluster.js'

type Start = (leases: Leases, work: () => never) => unknown

it.each<[string, Start]>([
  ['a leader', (leases, work) => leases.elect('mailer', work)],
  ["a partition's owner", (leases, work) => leases.partition('orders', { count: 1 }, work)],
])('%s that returns no promise is reported once, and keeps the lease until it closes', async (_, start) => {
  const cluster = new Cluster()
  const starters: Leases[] = []
  for (const { leases } of [cluster.start(), cluster.start(), cluster.start()])
    start(leases, () => void starters.push(leases) as never)

  await cluster.advance(300_000)
  expect(starters).toHaveLength(1)
  expect(cluster.events('work-failed')).toMatchObject([{ cause: { message: expect.stringMatching(/no promise/) } }])

  await cluster.advanceUntilSettled(Promise.all(starters.map((leases) => leases.close())))
  await cluster.advance(60_000)
  expect(new Set(starters).size).toBe(2)
})
