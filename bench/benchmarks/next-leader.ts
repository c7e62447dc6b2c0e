// The time from the return of one leader's function to the start of the next leader's, in round trips to the store.
import type { LeaseClient } from 'holdfast'
import { realSleep, waitUntil } from '../../test/servers/waiting.js'
import type { Samples } from '../harness/benchmark.js'
import { gapSubject, recordGaps } from '../measure/distant-store.js'

/** Enough for a candidate to join the queue and subscribe to wake-ups. */
const STAND_BY_MS = 200

async function measure(open: () => LeaseClient, seconds: number): Promise<number[]> {
  const gapsMs: number[] = []
  const work = recordGaps(gapsMs)
  const [first, second] = [open(), open()]
  let leader = first.elect('mailer', work)
  await waitUntil('a leader', () => leader.lease)
  for (const endMs = performance.now() + 1_000 * seconds; performance.now() < endMs; ) {
    const next = (gapsMs.length % 2 === 0 ? second : first).elect('mailer', work)
    await realSleep(STAND_BY_MS)
    await leader.stop()
    await waitUntil('the next leader', () => next.lease)
    leader = next
  }
  return gapsMs
}

export default {
  title: 'From the return of a leader to the start of the next one, 10 ms from the server',
  seconds: 0.7,
  subjects: (['Redis', 'Postgres', 'etcd'] as const).map((engine) => gapSubject(engine, measure)),
} satisfies Samples
