// Signals a POSIX process group or session, and detects when all of its processes have ended.
//
// The user's command leads both a group and a session, so its pid is the id of both. Programs such as `timeout` start
// further groups in that session. Only Linux lists them, so elsewhere a session stands for its leader's group.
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

/** Lists the groups before it signals any, so that a clean-up step which a signal handler starts is left to run. */
export function signalSession(sid: number, ...signals: readonly NodeJS.Signals[]): void {
  for (const pgid of new Set([sid, ...groupsOf(sid)])) for (const signal of signals) signalGroup(pgid, signal)
}

/** A stopped process handles SIGTERM only after SIGCONT. */
export const terminateSession = (sid: number): void => signalSession(sid, 'SIGTERM', 'SIGCONT')

/** A group that starts during this call is missed, so repeat the call until the session is gone. */
export function killSession(sid: number): void {
  // The leader's group does not wait for the listing, which takes longer the more processes the machine has.
  signalGroup(sid, 'SIGKILL')
  signalSession(sid, 'SIGKILL')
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
    return !liveProcesses().some((each) => each.pgid === pgid)
  } catch {
    return !signalGroup(pgid, 0)
  }
}

export const isSessionGone = (sid: number): boolean => isGroupGone(sid) && groupsOf(sid).length === 0

/** The group of each live process of the session. Empty without the /proc of Linux. */
function groupsOf(sid: number): number[] {
  if (process.platform !== 'linux') return []
  try {
    return liveProcesses().flatMap((each) => (each.sid === sid ? [each.pgid] : []))
  } catch {
    return []
  }
}

/** Lists all processes except zombies. Throws if /proc cannot be read. */
function liveProcesses(): { pgid: number; sid: number }[] {
  return readdirSync('/proc')
    .filter((name) => /^\d+$/.test(name))
    .map(statOf)
    .filter(([state = 'X']) => state !== 'Z' && state !== 'X')
    .map(([, , group, session]) => ({ pgid: Number(group), sid: Number(session) }))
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
