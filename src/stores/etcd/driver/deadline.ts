// The time limit that all requests of one operation share.

export interface Deadline {
  readonly untilMonoMs: number
  /**
   * If a request gets no answer within this time, later requests go to the next endpoint. The slow request is not
   * aborted. By default, a slow request causes no such switch.
   */
  readonly overdueMs?: number | undefined
  /** Ends the operation before `untilMonoMs`. */
  readonly signal: AbortSignal | undefined
}
