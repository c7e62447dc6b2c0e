// The time limit that all requests of one operation share.

export interface Deadline {
  readonly untilMonoMs: number
  /** If a request takes this long, it keeps running, but later requests go to the next endpoint. Default: never. */
  readonly overdueMs?: number | undefined
  /** Ends the operation before `untilMonoMs`. */
  readonly signal: AbortSignal | undefined
}
