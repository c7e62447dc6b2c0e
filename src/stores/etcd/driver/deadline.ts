// The time limit that all requests of one operation share.

export interface Deadline {
  readonly untilMonoMs: number
  /** Ends the operation before `untilMonoMs`. */
  readonly signal: AbortSignal | undefined
}
