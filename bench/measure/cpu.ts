// The CPU time that this process and its servers have used so far.
import { readdirSync, readFileSync } from 'node:fs'
import { sum } from '../harness/statistics.js'

const TICK_MS = 10

/** All threads together. */
export function ownCpuMs(): number {
  const { user, system } = process.cpuUsage()
  return (user + system) / 1_000
}

/** All processes that descend from this one. It needs Linux. */
export function serverCpuMs(): number {
  const all = readdirSync('/proc').flatMap((name) => (/^\d+$/.test(name) ? (statOf(name) ?? []) : []))
  const below = (pid: number): number =>
    sum(all.filter(({ parent }) => parent === pid).map((child) => child.cpuMs + below(child.pid)))
  return below(process.pid)
}

/** The time includes children that have ended. Undefined if the process itself has ended. */
function statOf(pid: string): { pid: number; parent: number; cpuMs: number } | undefined {
  try {
    const text = readFileSync(`/proc/${pid}/stat`, 'utf8')
    const fields = text
      .slice(text.lastIndexOf(')') + 2)
      .split(' ')
      .map(Number)
    return { pid: Number(pid), parent: Number(fields[1]), cpuMs: TICK_MS * sum(fields.slice(11, 15)) }
  } catch {
    return undefined
  }
}
