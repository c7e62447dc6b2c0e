// Measures the gap between one leader's function returning and the next leader's starting, in round trips to the store.
import type { Leases } from 'holdfast'
import { realSleep, waitUntil } from '../../test/servers/waiting.js'
import type { Samples } from '../harness/benchmark.js'
import { gapSubject, recordGaps } from '../measure/distant-store.js'

/** Enough for a candidate to join the queue and subscribe to wake-ups. */
const STANDBY_MS = 200

async function measure(openClient: () => Leases, seconds: number): Promise<number[]> {
  const gapsMs: number[] = []
  const work = recordGaps(gapsMs)
  const [first, second] = [openClient(), openClient()]

  let leader = first.elect('mailer', work)
  await waitUntil('a leader', () => leader.lease)

  for (const endAtMs = performance.now() + 1_000 * seconds; performance.now() < endAtMs;) {
    // The two clients take turns: one waits as the standby while the other steps down.
    const standby = (gapsMs.length % 2 === 0 ? second : first).elect('mailer', work)
    await realSleep(STANDBY_MS)
    await leader.stop()
    await waitUntil('the next leader', () => standby.lease)
    leader = standby
  }
  return gapsMs
}

export default {
  title: 'From the return of a leader to the start of the next one, 10 ms from the server',
  seconds: 0.7,
  subjects: (['Redis', 'Postgres', 'etcd'] as const).map((engine) => gapSubject(engine, measure)),
} satisfies Samples
