// Notices when the machine does not let this process run. A library that warns about the delays of that time is right.

const TICK_MS = 100
const STALL_MS = 500

/** Calls `onStall` after each stall. Time in which the process computes is no stall. */
export function watchStalls(now, onStall) {
  const offCpuMs = () => {
    const { user, system } = process.cpuUsage()
    return now() - (user + system) / 1_000
  }
  let last = offCpuMs()
  setInterval(() => {
    const before = last
    last = offCpuMs()
    if (last - before > TICK_MS + STALL_MS) onStall(Math.round(last - before - TICK_MS))
  }, TICK_MS).unref()
}
