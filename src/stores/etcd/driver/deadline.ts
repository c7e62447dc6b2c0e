// One store operation, such as an acquire, can take several requests to etcd. They all share one `Deadline`.

export interface Deadline {
  readonly deadlineMonoMs: number
  /**
   * If set, a request that has no answer after this many ms makes later requests go to the next endpoint. The slow
   * request itself keeps running.
   */
  readonly failOverAfterMs?: number | undefined
  readonly signal: AbortSignal | undefined
}
