// A fifth client joins four that share 64 partitions: how many move, and for how long each has no owner.
import type { LeaseClient } from 'holdfast'
import { waitUntil } from '../../test/servers/waiting.js'
import type { Sample, Samples } from '../harness/benchmark.js'
import { gapSubject, recordGaps } from '../measure/distant-store.js'

async function measure(open: () => LeaseClient): Promise<{ gapsMs: number[]; more: Sample }> {
  const gapsMs: number[] = []
  const work = recordGaps(gapsMs)
  const join = () => open().partition('orders', { count: 64, settleMs: 0, ttlMs: 4_000 }, work)
  const all = [join(), join(), join(), join()]
  const shares = () => all.map(({ owned }) => owned.length).join()
  await waitUntil('even shares', () => shares() === '16,16,16,16')
  const before = gapsMs.length
  all.push(join())
  await waitUntil('the moves', () => shares() === '13,13,13,13,12')
  return { gapsMs: gapsMs.slice(before), more: { moves: gapsMs.length - before } }
}

export default {
  title: 'A fifth process joins 64 partitions, 10 ms from the server',
  seconds: 1, // A sample is one join, whatever this says.
  subjects: [gapSubject('Redis', measure), gapSubject('Postgres', measure)],
} satisfies Samples
