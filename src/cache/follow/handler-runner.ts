// Turns changed rows into invalidations by calling the application's handlers.
import { checkFunction } from '../../core/checks.js'
import type { Timer } from '../../core/clock.js'
import { InvalidArgumentError } from '../../core/errors.js'
import { getOrInsert } from '../../core/maps.js'
import type { CacheContext } from '../context.js'
import { CACHE_EPOCH, encodeCacheKey, epochName } from '../names.js'
import type { InvalidationRequest } from '../write/invalidator.js'
import { mayBePlaceholder } from './debezium.js'
import { digest } from './digest.js'
import type { ChangedRow, ChangeHandlers, FollowOptions, RowChange } from './types.js'
import { withUnknownColumnWarnings } from './unknown-columns.js'
import { reportChangesLost, SetupError } from './warnings.js'

/**
 * A timer checks the handlers at this interval. If the same handler call is running at two checks in a row, the handler
 * is treated as hung.
 */
const HUNG_MS = 10_000

export const CLEAR_WHOLE_CACHE: InvalidationRequest = {
  invalidation: { kind: 'epoch', name: CACHE_EPOCH },
  namespace: '',
}

/** The name under which a follower keeps its progress in the store. */
export const checkpointName = (parts: readonly string[]): string => `{meta}:follow:${parts.map(encodeCacheKey).join()}`

export class HandlerRunner {
  readonly tables: readonly string[]
  /**
   * Identifies the version of the application: a hash of the code of the handlers and the names of the namespaces.
   * Minifying changes that code, so differently bundled services each run their own follower.
   */
  readonly appVersionHash: string
  readonly #context: CacheContext
  readonly #byTable: ReadonlyMap<string, ChangeHandlers[string]>
  readonly #newRowOnly: readonly string[]
  /**
   * For each table, the namespaces in which its handler has invalidated so far. The empty name stands for a tag.
   * Undefined if the source always has the old rows.
   */
  readonly #touched: Map<string, Set<string>> | undefined
  /** For each table, the columns that Debezium is known to send in old rows. */
  readonly #sentColumns = new Map<string, Set<string>>()

  constructor(
    context: CacheContext,
    handlers: ChangeHandlers,
    options: FollowOptions & { readonly mayLackOldRows: boolean },
  ) {
    this.#context = context
    const given = Object.entries(handlers ?? {})
    this.#byTable = new Map(
      given.map(([table, handler]) => [table, withUnknownColumnWarnings(context.time.clock, table, handler)]),
    )
    this.tables = [...this.#byTable.keys()].sort()
    if (this.tables.length === 0) {
      throw new InvalidArgumentError('handlers', handlers, 'must be an object with a function for each table')
    }
    for (const [table, handler] of given) checkFunction(`handlers.${table}`, handler)
    const { newRowOnly = [] } = options
    if (!Array.isArray(newRowOnly) || newRowOnly.some((table) => !this.#byTable.has(table))) {
      throw new InvalidArgumentError(
        'newRowOnly',
        newRowOnly,
        `must be an array of tables that have a handler: ${this.tables.join(', ')}`,
      )
    }
    this.#newRowOnly = newRowOnly
    this.#touched = options.mayLackOldRows ? new Map() : undefined
    this.appVersionHash = digest([this.tables.map((table) => String(handlers[table])), [...context.namespaces].sort()])
  }

  /**
   * Calls the handlers, and returns the invalidations that they request. If a handler throws or hangs, returns an
   * invalidation of the whole cache. Skipping the row would leave a stale value. Retrying the row could stall the
   * follower forever. `onProgress` runs before each call of a handler.
   */
  async collectInvalidations(
    rows: () => readonly RowChange[],
    onProgress?: () => void,
  ): Promise<InvalidationRequest[]> {
    const { transactions, events, time } = this.#context
    const progress = { calls: 0, table: '', isGivenUp: false }
    const callAll = async (): Promise<void> => {
      const withoutOldRows = new Map<string, string>()
      for (const { table, row, lost, withoutOldRow, oldRowOf, omitted } of rows()) {
        if (!this.#byTable.has(table) || progress.isGivenUp) continue
        if (lost !== undefined) throw lost
        progress.calls++
        progress.table = table
        onProgress?.()
        const onGuess = (column: string) =>
          withoutOldRows.set(table, `${column} is empty in a delete, so check that the table has REPLICA IDENTITY FULL`)
        if (row !== null) await this.#call(table, this.#watched(table, row, oldRowOf, onGuess), omitted)
        else if (withoutOldRow === undefined) await transactions.sendOrDefer([CLEAR_WHOLE_CACHE])
        if (withoutOldRow === undefined) continue
        if (row === null) withoutOldRows.set(table, withoutOldRow)
        else if (!this.#newRowOnly.includes(table)) {
          withoutOldRows.set(table, `${withoutOldRow}, or list the table in newRowOnly`)
        }
      }
      for (const [table, advice] of withoutOldRows) await this.#clearTouched(table, advice)
    }
    let timer: Timer | undefined
    const callUnlessHung = (): Promise<void> =>
      new Promise((resolve, reject) => {
        const watch = (calls: number): void => {
          timer = time.clock.setTimer(HUNG_MS, () => {
            if (progress.calls > calls) return watch(progress.calls)
            progress.isGivenUp = true
            reject(
              new Error(
                `the handler for ${progress.table} did not return within ${HUNG_MS} ms: find out where it hangs`,
              ),
            )
          })
        }
        callAll().then(resolve, reject)
        if (progress.calls > 0) watch(progress.calls)
      })
    try {
      return await transactions.collect(callUnlessHung)
    } catch (cause) {
      reportChangesLost(events, this.tables, cause)
      return [CLEAR_WHOLE_CACHE]
    } finally {
      timer?.cancel()
    }
  }

  /**
   * With the default replica identity, Postgres sends only the primary key of a deleted row, and Debezium fills the
   * other columns with placeholders. The returned row calls `onGuess` when the handler reads a possible placeholder.
   * A column's default, such as `status: 'new'`, is not recognized, so the handler can then invalidate the wrong key.
   */
  #watched(table: string, row: ChangedRow, of: RowChange['oldRowOf'], onGuess: (column: string) => void): ChangedRow {
    if (of === undefined) return row
    const sent = getOrInsert(this.#sentColumns, table, () => new Set())
    for (const column in row) if (of === 'update' || !mayBePlaceholder(row[column])) sent.add(column)
    if (of === 'update') return row
    return new Proxy(row, {
      get(_, column) {
        const value: unknown = Reflect.get(row, column)
        if (typeof column === 'string' && !sent.has(column) && mayBePlaceholder(value)) onGuess(column)
        return value
      },
    })
  }

  /** Throws if the handler reads a column that was not copied, because it has then invalidated the wrong key. */
  async #call(table: string, row: ChangedRow, omitted: readonly string[] = []): Promise<void> {
    const { transactions } = this.#context
    const handler = this.#byTable.get(table) as ChangeHandlers[string]
    let missing: string | undefined
    for (const column of omitted) {
      const get = (): void => {
        missing ??= column
      }
      const set = (value: unknown) => Object.defineProperty(row, column, { value, writable: true, enumerable: true })
      Object.defineProperty(row, column, { get, set, configurable: true })
    }
    const call = async (): Promise<void> => {
      try {
        await handler(row)
      } catch (error) {
        if (missing === undefined) throw error
      }
      if (missing === undefined) return
      const advice = 'add it to the columns option, or use another column if the source cannot copy its type'
      throw new SetupError(`the handler for ${table} reads the column ${missing}, which was not copied: ${advice}`)
    }
    if (this.#touched === undefined) return call()
    const changes = await transactions.collect(call)
    for (const { namespace } of changes) getOrInsert(this.#touched, table, () => new Set()).add(namespace)
    await transactions.sendOrDefer(changes)
  }

  /**
   * Handles a message that lacks the old row. A cache key may depend on a column's old value, such as the previous
   * email address. That key is unknown, so the namespaces that the handler has touched are cleared. A tag can be in any
   * namespace. After a tag, or if nothing was touched, this method throws, which clears the whole cache.
   * A namespace behind a condition that no row has met yet, as in `if (row.email) byEmail.invalidate(…)`, stays stale.
   */
  async #clearTouched(table: string, advice: string): Promise<void> {
    const { transactions, events } = this.#context
    const cause = new SetupError(`a message for ${table} is missing the old row: ${advice}`)
    const namespaces = [...(this.#touched?.get(table) ?? [])]
    if (namespaces.length === 0 || namespaces.includes('')) throw cause
    await transactions.sendOrDefer(
      namespaces.map((namespace) => ({ invalidation: { kind: 'epoch', name: epochName(namespace) }, namespace })),
    )
    cause.message +=
      '. Until then, namespaces that the handler has not yet invalidated in this process can keep stale values'
    reportChangesLost(events, [table], cause, namespaces)
  }
}
