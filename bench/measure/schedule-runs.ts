// Counts the store calls that one long run causes, across all processes that have its schedule. Counting needs neither
// a real server nor real time, so this uses the memory store and a virtual clock.
import { createLeases, type ScheduleOptions } from 'holdfast'
import { memoryStore } from 'holdfast/memory'
import { faultyStore, seededRandom, VirtualClock } from 'holdfast/testing'
import type { SampledSubject } from '../harness/benchmark.js'

const RUN_MS = 60_000
/** Counting begins a second before the run is due at 00:01, and includes the checks after it finishes. */
const [START_MS, COUNTED_MS] = [59_000, 101_000]

/** Returns the calls of the counted period, and the number of runs. */
async function simulate(processes: number, cron: string, options: ScheduleOptions) {
  const clock = new VirtualClock({ wallMs: Date.parse('2030-01-01T00:00:00Z') })
  const counts = { calls: 0, runs: 0 }
  // `faults` is called for every store call. Here it only counts them, and injects no fault.
  const store = faultyStore(memoryStore({ clock }), { clock, faults: () => void counts.calls++ })
  const clients = Array.from({ length: processes }, (_, index) =>
    createLeases({ store, clock, random: seededRandom(index + 1), closeStore: false }),
  )

  for (const leases of clients)
    leases.schedule('job', cron, options, () => {
      counts.runs++
      return new Promise<void>((resolve) => clock.setTimer(RUN_MS, resolve))
    })

  await clock.advance(START_MS)
  counts.calls = 0
  await clock.advance(COUNTED_MS)
  const result = { ...counts }

  await clock.advanceUntil(Promise.all(clients.map((leases) => leases.close())))
  return result
}

/** Returns the calls in a period with one run, minus those in the same period when the schedule is not due. */
async function countCallsPerRun(processes: number, options: ScheduleOptions): Promise<number> {
  const [busy, idle] = [
    await simulate(processes, '1 0 * * *', options),
    await simulate(processes, '1 23 * * *', options),
  ]
  if (busy.runs !== 1) throw new Error(`one scheduled time had ${busy.runs} runs`)
  return busy.calls - idle.calls
}

export const RUN_SUBJECTS: SampledSubject[] = [1, 8].map((processes) => ({
  table: 'store calls for one run of 60 s',
  name: processes === 1 ? '1 process' : `${processes} processes`,
  run: async () => ({
    'default options': await countCallsPerRun(processes, {}),
    'with `restartInterrupted`': await countCallsPerRun(processes, { restartInterrupted: true }),
  }),
}))
