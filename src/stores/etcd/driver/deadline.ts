// The time limit that all requests of one operation share.

export interface Deadline {
  readonly deadlineMonoMs: number
  /**
   * If set, a request that has no answer after this many ms makes later requests go to the next endpoint. The slow
   * request itself keeps running.
   */
  readonly failOverAfterMs?: number | undefined
  /** Ends the operation before `untilMonoMs`. */
  readonly signal: AbortSignal | undefined
}
