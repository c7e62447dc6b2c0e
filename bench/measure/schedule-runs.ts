// Counts the store calls that one long run costs all processes that have its schedule. A count needs no real server or
// real time, so this uses the memory store and a virtual clock.
import { createLeases, type ScheduleOptions } from 'holdfast'
import { memoryStore } from 'holdfast/memory'
import { faultyStore, seededRandom, VirtualClock } from 'holdfast/testing'
import type { SampledSubject } from '../harness/benchmark.js'

const RUN_MS = 60_000
/** The count begins a second before the run is due, and includes the checks after its end. */
const [START_MS, COUNTED_MS] = [59_000, 101_000]

/** Returns the calls of the counted period, and the number of runs. */
async function count(processes: number, cron: string, options: ScheduleOptions) {
  const clock = new VirtualClock({ wallMs: Date.parse('2030-01-01T00:00:00Z') })
  const counted = { calls: 0, runs: 0 }
  const store = faultyStore(memoryStore({ clock }), { clock, faults: () => void counted.calls++ })
  const clients = Array.from({ length: processes }, (_, number) =>
    createLeases({ store, clock, random: seededRandom(number + 1), closeStore: false }),
  )
  for (const leases of clients)
    leases.schedule('job', cron, options, () => {
      counted.runs++
      return new Promise<void>((resolve) => clock.setTimer(RUN_MS, resolve))
    })
  await clock.advance(START_MS)
  counted.calls = 0
  await clock.advance(COUNTED_MS)
  const result = { ...counted }
  await clock.advanceUntil(Promise.all(clients.map((leases) => leases.close())))
  return result
}

/** The calls of a period with one run, less those of the same period without a run. */
async function callsOfARun(processes: number, options: ScheduleOptions): Promise<number> {
  const [busy, idle] = [await count(processes, '1 0 * * *', options), await count(processes, '1 23 * * *', options)]
  if (busy.runs !== 1) throw new Error(`one scheduled time had ${busy.runs} runs`)
  return busy.calls - idle.calls
}

export const RUN_SUBJECTS: SampledSubject[] = [1, 8].map((processes) => ({
  table: 'store calls for one run of 60 s',
  name: processes === 1 ? '1 process' : `${processes} processes`,
  run: async () => ({
    'default options': await callsOfARun(processes, {}),
    'with `restartInterrupted`': await callsOfARun(processes, { restartInterrupted: true }),
  }),
}))
