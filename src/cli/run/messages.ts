// The IPC messages between the holder (the holdfast process that has the lease) and its watchdog (a child process that
// starts the command, and stops it at the deadline).
import type { Instant } from './instants.js'

export interface CommandLine {
  readonly file: string
  readonly args: readonly string[]
  /** Added to the environment that both processes have. */
  readonly env: Readonly<Record<string, string>>
  /** The descriptors above stderr that the command inherits. */
  readonly files: readonly number[]
}

/** A deadline is sent as a point in time, not as a duration, so it stays correct if the message is delayed. */
export type ToWatchdog =
  | {
      readonly is: 'start'
      readonly command: CommandLine
      readonly key: string
      readonly deadline: Instant
      readonly graceMs: number
    }
  /** The lease was renewed. */
  | { readonly is: 'deadline'; readonly deadline: Instant }
  /** Forward this signal in the order of `computeStopOrder`, and from then on wait for the command's whole session. */
  | { readonly is: 'stop'; readonly signal: NodeJS.Signals }
  /** End the command now, because the lease's signal has aborted or `--timeout` has passed. */
  | { readonly is: 'end' }

/** Why the watchdog ended the command: the deadline passed, the holder died, or the holder sent `end`. */
export type EndedBy = 'deadline' | 'holder' | 'request'

/** The command does not run. `late`: its deadline had passed before it could be started. */
export interface NotStarted {
  readonly is: 'not started'
  readonly why: 'late' | 'not found' | 'not executable'
  readonly message: string
}

export interface ExitStatus {
  readonly code: number | null
  readonly signal: NodeJS.Signals | null
}

export type FromWatchdog =
  /** The watchdog has started. `at` is its reading of the clocks. */
  | { readonly is: 'ready'; readonly at: Instant }
  /** The command has started. Its pid is also the id of its group and its session. */
  | { readonly is: 'started'; readonly pgid: number }
  | NotStarted
  /** The command itself has ended, but the watchdog still waits for other processes. */
  | { readonly is: 'exited' }
  /** No process is left of the group or, if the command was stopped, of the session. */
  | (ExitStatus & { readonly is: 'gone'; readonly endedBy: EndedBy | null })
