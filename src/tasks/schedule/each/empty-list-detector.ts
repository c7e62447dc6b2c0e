// `scheduleEach` deletes the stored records of rows that disappear from the application's list. A list that is empty by
// mistake would lose the records of every unpaused row, so this class warns about it.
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
  readonly #setTask: BackgroundTask
  readonly #timeouts: CallTimeouts
  #rowCount: number | undefined

  constructor(host: TaskHost, setTask: BackgroundTask, timeouts: CallTimeouts) {
    this.#host = host
    this.#setTask = setTask
    this.#timeouts = timeouts
  }

  onListRead(rowCount: number): void {
    const previousRowCount = this.#rowCount
    this.#rowCount = rowCount
    if (rowCount > 0 || previousRowCount === 0) return

    // Errors are reported elsewhere: a failing store by the client, and a denied listing by sweeper.ts.
    if (previousRowCount === undefined) this.#warnIfRecordsExist().catch(() => {})
    else this.#printWarning()
  }

  /** An initially empty list is normal in a new application. If records exist, a wrong query may have been deployed. */
  async #warnIfRecordsExist(): Promise<void> {
    const records = listRecords(this.#host.context, { prefix: `${this.#setTask.key}:` }, this.#timeouts.callTimeoutMs)
    for await (const record of records) {
      if (this.#rowCount !== 0 || this.#setTask.stopped) return
      if (record.key.endsWith(PROGRESS_SUFFIX) && isTaskRegister(record.key, record)) return this.#printWarning()
    }
  }

  /** An empty list can be intended, so it has no event. The warning is printed even if there is a listener. */
  #printWarning(): void {
    const { key } = this.#setTask
    warn(this.#host.context.clock, {
      code: 'HOLDFAST_LIST_EMPTY',
      key,
      summary: `the list of the set ${JSON.stringify(key)} is empty, so the records of its entries will be deleted in about ${describeDuration(DELETION_GRACE_MS)}, unless they are paused`,
      nextStep: 'If that is a mistake, restore the rows. Reload a table in one transaction, so that it is never empty',
    })
  }
}
