// Turns changed rows into invalidations by calling the application's handlers.
import { checkFunction } from '../../core/checks.js'
import type { Timer } from '../../core/clock.js'
import { InvalidArgumentError } from '../../core/errors.js'
import type { Context } from '../context.js'
import { CACHE_EPOCH, keyText } from '../names.js'
import type { Change } from '../write/invalidator.js'
import { digest } from './digest.js'
import { reportLost } from './trouble.js'
import type { ChangeHandlers, RowChange } from './types.js'

/**
 * A timer checks the handlers at this interval. If the same handler call is running at two checks in a row, the handler
 * is treated as hung.
 */
const HUNG_MS = 10_000

export const CLEAR_ALL: Change = { invalidation: { kind: 'epoch', name: CACHE_EPOCH }, namespace: '' }

/** The name under which a follower keeps its progress in the store. */
export const checkpointName = (parts: readonly string[]): string => `{meta}:follow:${parts.map(keyText).join()}`

export class Handlers {
  readonly tables: readonly string[]
  /** Identifies the version of the application: a hash of the code of the handlers and the names of the namespaces. */
  readonly release: string
  readonly #context: Context
  readonly #byTable: ReadonlyMap<string, ChangeHandlers[string]>

  constructor(context: Context, handlers: ChangeHandlers) {
    this.#context = context
    this.#byTable = new Map(Object.entries(handlers ?? {}))
    this.tables = [...this.#byTable.keys()].sort()
    if (this.tables.length === 0) {
      throw new InvalidArgumentError('handlers', handlers, 'must be an object with a function for each table')
    }
    for (const [table, handler] of this.#byTable) checkFunction(`handlers.${table}`, handler)
    this.release = digest([
      this.tables.map((table) => String(this.#byTable.get(table))),
      [...context.namespaces].sort(),
    ])
  }

  /**
   * Calls the handlers, and returns the invalidations that they request. If a handler throws or hangs, returns an
   * invalidation of the whole cache. Skipping the row would leave a stale value. Retrying the row could stall the
   * follower forever.
   */
  async invalidationsFor(rows: () => readonly RowChange[]): Promise<Change[]> {
    const { transactions, events, time } = this.#context
    const progress = { calls: 0, table: '', isGivenUp: false }
    const callAll = async (): Promise<void> => {
      for (const { table, row, lost } of rows()) {
        const handler = this.#byTable.get(table)
        if (handler === undefined || progress.isGivenUp) continue
        if (lost !== undefined) throw lost
        progress.calls++
        progress.table = table
        await (row === null ? transactions.submit([CLEAR_ALL]) : handler(row))
      }
    }
    let timer: Timer | undefined
    const callUnlessHung = (): Promise<void> =>
      new Promise((resolve, reject) => {
        const watch = (calls: number): void => {
          timer = time.clock.setTimer(HUNG_MS, () => {
            if (progress.calls > calls) return watch(progress.calls)
            progress.isGivenUp = true
            reject(new Error(`the handler of ${progress.table} has not returned within ${HUNG_MS} ms`))
          })
        }
        callAll().then(resolve, reject)
        if (progress.calls > 0) watch(progress.calls)
      })
    try {
      return await transactions.collect(callUnlessHung)
    } catch (cause) {
      reportLost(events, this.tables, cause)
      return [CLEAR_ALL]
    } finally {
      timer?.cancel()
    }
  }
}
