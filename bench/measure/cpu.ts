// Reads the CPU time that this process and the database servers that it started have used so far.
import { readdirSync, readFileSync } from 'node:fs'
import { sum } from '../harness/statistics.js'

/** /proc reports CPU time in clock ticks, of which there are 100 per second. */
const TICK_MS = 10

/** Returns the CPU time of all threads of this process. */
export function ownCpuMs(): number {
  const { user, system } = process.cpuUsage()
  return (user + system) / 1_000
}

/** Returns the CPU time of all descendants of this process, except the load generator. Requires Linux. */
export function serverCpuMs(): number {
  const processes = readdirSync('/proc').flatMap((name) => (/^\d+$/.test(name) ? (readStat(name) ?? []) : []))
  const descendantsCpuMs = (pid: number): number =>
    sum(processes.filter(({ parent }) => parent === pid).map((child) => child.cpuMs + descendantsCpuMs(child.pid)))
  return descendantsCpuMs(process.pid)
}

/** Returns undefined for h2load, or if the process has exited. The CPU time includes its children that have exited. */
function readStat(pid: string): { pid: number; parent: number; cpuMs: number } | undefined {
  try {
    const text = readFileSync(`/proc/${pid}/stat`, 'utf8')
    if (text.includes('(h2load)')) return undefined
    // Skip the command name, which is in parentheses and may contain spaces. After it, field 1 is the parent's pid, and
    // fields 11 to 14 are utime, stime, cutime and cstime.
    const fields = text
      .slice(text.lastIndexOf(')') + 2)
      .split(' ')
      .map(Number)
    return { pid: Number(pid), parent: Number(fields[1]), cpuMs: TICK_MS * sum(fields.slice(11, 15)) }
  } catch {
    return undefined
  }
}
