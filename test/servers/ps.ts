// Reads the states of processes with `ps`, which Linux and macOS both have.
import { spawnSync } from 'node:child_process'
import { programPath } from './programs.js'

export interface ProcessInfo {
  readonly pid: number
  readonly ppid: number
  readonly pgid: number
  /** The kernel's letter: R (running), S (sleeping), T (stopped), Z (zombie) … */
  readonly state: string
  readonly command: string
}

const IS_LINUX = process.platform === 'linux'

/** Returns the state of each thread of a process, and none if the process is gone. macOS reports only one state. */
export function readThreadStates(pid: number): string[] {
  return ps(...(IS_LINUX ? ['-L'] : []), '-o', 'stat=', '-p', String(pid)).map((line) => line.charAt(0))
}

/** A stopped process counts as alive, but a zombie does not. */
export function isProcessAlive(pid: number): boolean {
  return !hasEnded(readThreadStates(pid)[0] ?? 'X')
}

/** Returns the processes, except zombies, whose environment has this `NAME=value`. */
export function findProcessesWithEnv(variable: string): ProcessInfo[] {
  const pids = ps(IS_LINUX ? 'axeww' : '-axEww', '-o', 'pid=', '-o', 'command=')
    .filter((line) => `${line} `.includes(` ${variable} `))
    .map((line) => Number.parseInt(line, 10))
  if (pids.length === 0) return []

  // The first listing does not show where a command ends and its environment begins.
  const columns = ['pid=', 'ppid=', 'pgid=', 'stat=', 'command='].flatMap((column) => ['-o', column])
  return ps('-ww', ...columns, '-p', pids.join(','))
    .map((line) => {
      const [, pid, ppid, pgid, state = 'X', command = ''] = /^(\d+) +(\d+) +(\d+) +(\S)\S* +(.*)$/.exec(line) ?? []
      return { pid: Number(pid), ppid: Number(ppid), pgid: Number(pgid), state, command }
    })
    .filter(({ state }) => !hasEnded(state))
}

/** Returns the pids of a process's children, except zombies. */
export function findChildPids(parentPid: number): number[] {
  return ps('-A', '-o', 'pid=', '-o', 'ppid=', '-o', 'stat=')
    .map((line) => line.split(/ +/))
    .filter(([, ppid, state = 'X']) => Number(ppid) === parentPid && !hasEnded(state.charAt(0)))
    .map(([pid]) => Number(pid))
}

/** Z is a zombie, and X is a dead process. */
const hasEnded = (state: string): boolean => state === 'Z' || state === 'X'

/** Returns the lines that `ps` prints. Its exit code is 1 if no process matches, which is no error here. */
function ps(...args: string[]): string[] {
  // In other locales, `ps` replaces letters outside ASCII with question marks.
  const env = { LC_ALL: IS_LINUX ? 'C.UTF-8' : 'en_US.UTF-8' }
  const { stdout, error } = spawnSync(programPath('ps'), args, { encoding: 'utf8', env, maxBuffer: 2 ** 28 })
  if (error !== undefined) throw error
  return stdout
    .split('\n')
    .map((line) => line.trim())
    .filter(Boolean)
}
