// Notices when the machine does not let this process run. A library that warns about the delays of that time is right.

const TICK_MS = 100
const STALL_MS = 500

/** Calls `onStall` after each stall. Time in which the process computes is no stall. */
export function watchStalls(nowMs, onStall) {
  const offCpuMs = () => {
    const { user, system } = process.cpuUsage()
    return nowMs() - (user + system) / 1_000
  }
  let latestMs = offCpuMs()
  setInterval(() => {
    const previousMs = latestMs
    latestMs = offCpuMs()
    if (latestMs - previousMs > TICK_MS + STALL_MS) onStall(Math.round(latestMs - previousMs - TICK_MS))
  }, TICK_MS).unref()
}
