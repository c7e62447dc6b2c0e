// One store operation, such as an acquire, can take several requests to etcd. They all share one `Deadline`.

export interface Deadline {
  /** When the operation times out, on the monotonic clock. */
  readonly deadlineMonoMs: number
  /**
   * If set, a request that has no answer after this many ms makes later requests go to the next endpoint. The slow
   * request itself keeps running.
   */
  readonly failOverAfterMs?: number | undefined
  /** Aborts the operation before its deadline. */
  readonly signal: AbortSignal | undefined
}
