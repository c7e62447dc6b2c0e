// Warns when the list of a set becomes empty, because the set then deletes the records of all its entries.
import { listRecords } from '../../../client/inspect.js'
import { describeDuration } from '../../../core/durations.js'
import type { CallTimeouts } from '../../../core/hedged-call.js'
import { warn } from '../../../core/warnings.js'
import { isTaskRegister } from '../../health/records.js'
import type { BackgroundTask, TaskHost } from '../../task.js'
import { DELETION_GRACE_MS } from '../control.js'
import { PROGRESS_SUFFIX } from '../progress.js'

export class EmptyListDetector {
  readonly #host: TaskHost
  readonly #task: BackgroundTask
  readonly #times: CallTimeouts
  #rowCount: number | undefined

  /** `task` is the set's. */
  constructor(host: TaskHost, task: BackgroundTask, times: CallTimeouts) {
    this.#host = host
    this.#task = task
    this.#times = times
  }

  /** Call it after each successful read of the list. It does not wait for the store. */
  onListRead(rowCount: number): void {
    const before = this.#rowCount
    this.#rowCount = rowCount
    if (rowCount > 0 || before === 0) return
    // The client reports a store that keeps failing, and the sweeper a listing that is denied.
    if (before === undefined) this.#reportIfRecordsExist().catch(() => {})
    else this.#report()
  }

  /** A list that is empty from the start is normal in a new application, and a mistake in the deploy of a wrong query. */
  async #reportIfRecordsExist(): Promise<void> {
    const records = listRecords(this.#host.context, { prefix: `${this.#task.key}:` }, this.#times.callTimeoutMs)
    for await (const record of records) {
      if (this.#rowCount !== 0 || this.#task.stopped) return
      if (record.key.endsWith(PROGRESS_SUFFIX) && isTaskRegister(record.key, record)) return this.#report()
    }
  }

  /** There is no event for it, because an empty list can be intended. So it is printed even if there is a listener. */
  #report(): void {
    const { key } = this.#task
    warn(this.#host.context.clock, {
      code: 'HOLDFAST_LIST_EMPTY',
      key,
      summary: `the list of the set ${JSON.stringify(key)} is empty, so the records of its entries will be deleted in about ${describeDuration(DELETION_GRACE_MS)}, unless they are paused`,
      nextStep: 'If that is a mistake, restore the rows. Reload a table in one transaction, so that it is never empty',
    })
  }
}
