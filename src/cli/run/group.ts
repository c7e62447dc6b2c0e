// Signals a POSIX process group, and detects when all of its processes have ended.
import { readdirSync, readFileSync } from 'node:fs'

/** Signals every process of the group. False when none is left. */
export function signalGroup(pgid: number, signal: NodeJS.Signals | 0): boolean {
  try {
    process.kill(-pgid, signal)
    return true
  } catch (error) {
    // EPERM means that processes exist, but belong to another user.
    return (error as NodeJS.ErrnoException).code === 'EPERM'
  }
}

export function terminateGroup(pgid: number): void {
  signalGroup(pgid, 'SIGTERM')
  // A stopped process handles SIGTERM only after SIGCONT.
  signalGroup(pgid, 'SIGCONT')
}

/**
 * Whether all processes of the group have ended. Zombies count as ended. In some containers, process 1 never reaps
 * zombies, so a check with `kill` alone would report the group as alive forever.
 */
export function isGroupGone(pgid: number): boolean {
  if (!signalGroup(pgid, 0)) return true
  if (process.platform !== 'linux') return false
  try {
    process.kill(-pgid, 0)
    return !readdirSync('/proc').some((name) => /^\d+$/.test(name) && livesInGroup(name, pgid))
  } catch {
    return !signalGroup(pgid, 0)
  }
}

function livesInGroup(pid: string, pgid: number): boolean {
  const [state, , group] = statOf(pid)
  return Number(group) === pgid && state !== 'Z' && state !== 'X'
}

/** Whether this process is known to be the foreground job of its terminal. Only Linux reveals that. */
export function isInForeground(): boolean {
  const [, , group, , , foregroundGroup] = statOf('self')
  return group !== undefined && group === foregroundGroup
}

/** The fields of /proc/PID/stat after the name: state, ppid, pgrp, session, tty, tpgid, … Empty if it is missing. */
function statOf(pid: string): string[] {
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, 'latin1')
    // The name is in brackets, and can contain spaces and brackets itself.
    return stat.slice(stat.lastIndexOf(')') + 2).split(' ')
  } catch {
    return []
  }
}
