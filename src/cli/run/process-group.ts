// Signals a POSIX process group or session, and detects when all of its processes have ended.
//
// The user's command leads both a group and a session, so its pid is the id of both. Programs such as `timeout` start
// further groups in that session. Only Linux lists them, so elsewhere a session stands for its leader's group.
import { readdirSync, readFileSync } from 'node:fs'

// Sending signals

/** Returns false if the group has no process left. */
export function signalGroup(pgid: number, signal: NodeJS.Signals | 0): boolean {
  try {
    process.kill(-pgid, signal)
    return true
  } catch (error) {
    // EPERM means that processes exist, but belong to another user.
    return (error as NodeJS.ErrnoException).code === 'EPERM'
  }
}

/** The groups of a session, in the order in which they get a forwarded signal. */
export interface StopOrder {
  /** The command's group, and the groups of the `timeout` programs that it runs. */
  readonly first: ReadonlySet<number>
  /** These get the signal only once the first groups are empty. */
  readonly others: readonly number[]
}

/**
 * A program that gives its children their own groups, such as a supervisor, stops them itself. `timeout` differs: it
 * leaves the group without its parent's knowledge, so the parent would wait for it without passing the signal on.
 */
export function computeStopOrder(sid: number): StopOrder {
  const processes = listSessionProcesses(sid)
  const groupByPid = new Map(processes.map(({ pid, pgid }) => [pid, pgid]))
  const timeoutProcesses = processes.filter(({ name }) => name === 'timeout')

  const first = new Set([sid])
  // The loop also visits the groups that it adds, and so finds nested uses of `timeout`.
  for (const pgid of first)
    for (const child of timeoutProcesses) if (groupByPid.get(child.ppid) === pgid) first.add(child.pgid)
  return { first, others: [...new Set(groupByPid.values())].filter((pgid) => !first.has(pgid)) }
}

/** Lists the groups before it signals any, so that a clean-up step which a signal handler starts is left to run. */
function signalSession(sid: number, ...signals: readonly NodeJS.Signals[]): void {
  for (const pgid of new Set([sid, ...listSessionGroups(sid)])) for (const signal of signals) signalGroup(pgid, signal)
}

/** A stopped process handles SIGTERM only after SIGCONT. */
export const terminateSession = (sid: number): void => signalSession(sid, 'SIGTERM', 'SIGCONT')

/** A group that starts during this call is missed, so repeat the call until the session is gone. */
export function killSession(sid: number): void {
  // Kill the leader's group first, because listing the session takes longer the more processes the machine has.
  signalGroup(sid, 'SIGKILL')
  signalSession(sid, 'SIGKILL')
}

// Process status

/**
 * Whether all processes of the group have ended. Zombies count as ended. In some containers, process 1 never reaps
 * zombies, so a check with `kill` alone would report the group as alive forever.
 */
export function isGroupGone(pgid: number): boolean {
  if (!signalGroup(pgid, 0)) return true
  if (process.platform !== 'linux') return false

  try {
    process.kill(-pgid, 0)
    return !listLiveProcesses().some((stat) => stat.pgid === pgid)
  } catch {
    return !signalGroup(pgid, 0)
  }
}

export const isSessionGone = (sid: number): boolean => isGroupGone(sid) && listSessionGroups(sid).length === 0

export const listSessionGroups = (sid: number): number[] => listSessionProcesses(sid).map(({ pgid }) => pgid)

function listSessionProcesses(sid: number): ProcessStat[] {
  if (process.platform !== 'linux') return []
  try {
    return listLiveProcesses().filter((stat) => stat.sid === sid)
  } catch {
    return []
  }
}

/** Throws if /proc cannot be read. */
function listLiveProcesses(): ProcessStat[] {
  return readdirSync('/proc')
    .filter((name) => /^\d+$/.test(name))
    .flatMap((pid) => readProcessStat(pid) ?? [])
    .filter(({ state }) => state !== 'Z' && state !== 'X')
}

/** Whether this process is known to be the foreground job of its terminal. Only Linux reveals that. */
export function isInForeground(): boolean {
  const ownStat = readProcessStat('self')
  return ownStat !== undefined && ownStat.pgid === ownStat.foregroundPgid
}

interface ProcessStat {
  readonly pid: number
  readonly name: string
  readonly state: string
  readonly ppid: number
  readonly pgid: number
  readonly sid: number
  readonly foregroundPgid: number
}

function readProcessStat(pid: string): ProcessStat | undefined {
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, 'latin1')
    // The format is "pid (name) state ppid pgid sid tty foregroundPgid …". The name can contain spaces and parentheses.
    const nameEnd = stat.lastIndexOf(')')
    const [state = 'X', ppid, pgid, sid, , foregroundPgid] = stat.slice(nameEnd + 2).split(' ')
    return {
      pid: Number.parseInt(stat, 10),
      name: stat.slice(stat.indexOf('(') + 1, nameEnd),
      state,
      ppid: Number(ppid),
      pgid: Number(pgid),
      sid: Number(sid),
      foregroundPgid: Number(foregroundPgid),
    }
  } catch {
    return undefined
  }
}
