// Detects when the machine does not let this process run. Holdfast is right to warn about delays during such a stall,
// so the tests then allow those warnings.

const TICK_MS = 100
const STALL_MS = 500

/** Calls `onStall` after each stall. Time that the process spends on the CPU does not count. */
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
