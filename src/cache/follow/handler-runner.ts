// For `cache.follow`, the application gives each table a handler, such as `(row) => users.invalidate(row.id)`.
// `HandlerRunner` calls the handlers for changed rows, and collects their invalidations for the follower (the reader of
// the changes) to send. When it cannot tell which keys are affected, it clears whole namespaces, or the whole cache.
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

/** A handler counts as hung if the same call is running at two checks in a row. */
const HANG_CHECK_INTERVAL_MS = 10_000
/** A request carries this namespace if it invalidates a tag or the whole cache. */
const ANY_NAMESPACE = ''

export const CLEAR_WHOLE_CACHE: InvalidationRequest = {
  invalidation: { kind: 'epoch', name: CACHE_EPOCH },
  namespace: ANY_NAMESPACE,
}

export const checkpointName = (parts: readonly string[]): string => `{meta}:follow:${parts.map(encodeCacheKey).join()}`

interface HandlerProgress {
  calls: number
  table: string
  isGivenUp: boolean
}

export class HandlerRunner {
  readonly tables: readonly string[]
  /**
   * Identifies the version of the application: a hash of the code of the handlers and the names of the namespaces.
   * Minifying changes that code, so differently bundled services each run their own follower.
   */
  readonly appVersionHash: string
  readonly #context: CacheContext
  readonly #handlersByTable: ReadonlyMap<string, ChangeHandlers[string]>
  readonly #newRowOnlyTables: readonly string[]
  /**
   * The namespaces in which each table's handler has invalidated so far, for `#clearTouchedNamespaces`. Undefined if
   * the source always has the old rows.
   */
  readonly #touchedNamespaces: Map<string, Set<string>> | undefined
  /** For each table, the columns that Debezium is known to send in old rows. */
  readonly #oldRowColumns = new Map<string, Set<string>>()

  constructor(
    context: CacheContext,
    handlers: ChangeHandlers,
    options: FollowOptions & { readonly mayLackOldRows: boolean },
  ) {
    this.#context = context
    const handlerEntries = Object.entries(handlers ?? {})
    this.#handlersByTable = new Map(
      handlerEntries.map(([table, handler]) => [table, withUnknownColumnWarnings(context.time.clock, table, handler)]),
    )
    this.tables = [...this.#handlersByTable.keys()].sort()

    if (this.tables.length === 0) {
      throw new InvalidArgumentError('handlers', handlers, 'must be an object with a function for each table')
    }
    for (const [table, handler] of handlerEntries) checkFunction(`handlers.${table}`, handler)

    const { newRowOnly = [] } = options
    if (!Array.isArray(newRowOnly) || newRowOnly.some((table) => !this.#handlersByTable.has(table))) {
      throw new InvalidArgumentError(
        'newRowOnly',
        newRowOnly,
        `must be an array of tables that have a handler: ${this.tables.join(', ')}`,
      )
    }

    this.#newRowOnlyTables = newRowOnly
    this.#touchedNamespaces = options.mayLackOldRows ? new Map() : undefined
    this.appVersionHash = digest([this.tables.map((table) => String(handlers[table])), [...context.namespaces].sort()])
  }

  /**
   * If a handler throws or hangs, this returns an invalidation of the whole cache: skipping the row would leave a stale
   * value, and retrying it could stall the follower forever. `onProgress` runs before each call of a handler.
   */
  async collectInvalidations(
    getRowChanges: () => readonly RowChange[],
    onProgress?: () => void,
  ): Promise<InvalidationRequest[]> {
    const { transactions, events, time } = this.#context
    const progress: HandlerProgress = { calls: 0, table: '', isGivenUp: false }

    let hangTimer: Timer | undefined
    const callUnlessHung = (): Promise<void> =>
      new Promise((resolve, reject) => {
        const scheduleHangCheck = (callsAtLastCheck: number): void => {
          hangTimer = time.clock.setTimer(HANG_CHECK_INTERVAL_MS, () => {
            if (progress.calls > callsAtLastCheck) return scheduleHangCheck(progress.calls)
            progress.isGivenUp = true
            reject(
              new Error(
                `the handler for ${progress.table} did not return within ${HANG_CHECK_INTERVAL_MS} ms: find out where it hangs`,
              ),
            )
          })
        }
        this.#callAllHandlers(getRowChanges, progress, onProgress).then(resolve, reject)
        if (progress.calls > 0) scheduleHangCheck(progress.calls)
      })

    try {
      return await transactions.collect(callUnlessHung)
    } catch (cause) {
      reportChangesLost(events, this.tables, cause)
      return [CLEAR_WHOLE_CACHE]
    } finally {
      hangTimer?.cancel()
    }
  }

  async #callAllHandlers(
    getRowChanges: () => readonly RowChange[],
    progress: HandlerProgress,
    onProgress?: () => void,
  ): Promise<void> {
    const { transactions } = this.#context
    const adviceByTableToClear = new Map<string, string>()
    for (const change of getRowChanges()) {
      const { table, row, lost: lossCause, withoutOldRow: missingOldRowAdvice, oldRowOf, omitted } = change
      if (!this.#handlersByTable.has(table) || progress.isGivenUp) continue
      if (lossCause !== undefined) throw lossCause
      progress.calls++
      progress.table = table
      onProgress?.()

      const lacksOldRow = missingOldRowAdvice !== undefined
      if (row === null) {
        // This is a delete without its old row, or else a change to the whole table, such as TRUNCATE.
        if (lacksOldRow) adviceByTableToClear.set(table, missingOldRowAdvice)
        else await transactions.sendOrDefer([CLEAR_WHOLE_CACHE])
        continue
      }

      const onPlaceholderRead = (column: string) =>
        adviceByTableToClear.set(
          table,
          `${column} is empty in a delete, so check that the table has REPLICA IDENTITY FULL`,
        )
      await this.#callHandler(table, this.#trapPlaceholderReads(table, row, oldRowOf, onPlaceholderRead), omitted)
      if (lacksOldRow && !this.#newRowOnlyTables.includes(table)) {
        adviceByTableToClear.set(table, `${missingOldRowAdvice}, or list the table in newRowOnly`)
      }
    }

    for (const [table, advice] of adviceByTableToClear) await this.#clearTouchedNamespaces(table, advice)
  }

  /**
   * With the default replica identity, Postgres sends only the primary key of a deleted row, and Debezium fills the
   * other columns with placeholders. The returned row reports each read of a possible placeholder. A column's default,
   * such as `status: 'new'`, is not recognized, so the handler can then invalidate the wrong key.
   */
  #trapPlaceholderReads(
    table: string,
    row: ChangedRow,
    operation: RowChange['oldRowOf'],
    onPlaceholderRead: (column: string) => void,
  ): ChangedRow {
    if (operation === undefined) return row

    const realColumns = getOrInsert(this.#oldRowColumns, table, () => new Set())
    for (const column in row) if (operation === 'update' || !mayBePlaceholder(row[column])) realColumns.add(column)
    if (operation === 'update') return row

    return new Proxy(row, {
      get(_, column) {
        const value: unknown = Reflect.get(row, column)
        if (typeof column === 'string' && !realColumns.has(column) && mayBePlaceholder(value)) onPlaceholderRead(column)
        return value
      },
    })
  }

  /** Throws if the handler reads a column that the change log omits, because it has then invalidated the wrong key. */
  async #callHandler(table: string, row: ChangedRow, omittedColumns: readonly string[] = []): Promise<void> {
    const { transactions } = this.#context
    const handler = this.#handlersByTable.get(table) as ChangeHandlers[string]

    let omittedColumnRead: string | undefined
    for (const column of omittedColumns) {
      const get = (): void => {
        omittedColumnRead ??= column
      }
      const set = (value: unknown) => Object.defineProperty(row, column, { value, writable: true, enumerable: true })
      Object.defineProperty(row, column, { get, set, configurable: true })
    }

    const callAndCheckColumns = async (): Promise<void> => {
      try {
        await handler(row)
      } catch (error) {
        if (omittedColumnRead === undefined) throw error
      }
      if (omittedColumnRead === undefined) return
      const advice = 'add it to the columns option, or use another column if the source cannot copy its type'
      throw new SetupError(
        `the handler for ${table} reads the column ${omittedColumnRead}, which was not copied: ${advice}`,
      )
    }

    if (this.#touchedNamespaces === undefined) return callAndCheckColumns()
    const requests = await transactions.collect(callAndCheckColumns)
    for (const { namespace } of requests) getOrInsert(this.#touchedNamespaces, table, () => new Set()).add(namespace)
    await transactions.sendOrDefer(requests)
  }

  /**
   * Handles a message that lacks the old row. A key that depends on an old value, such as the previous email address,
   * is then unknown, so this clears the namespaces that the handler has touched. If there are none, or the handler has
   * used a tag (which can be in any namespace), it throws, which clears the whole cache.
   *
   * A namespace behind a condition that no row has met yet, as in `if (row.email) byEmail.invalidate(…)`, stays stale.
   */
  async #clearTouchedNamespaces(table: string, advice: string): Promise<void> {
    const { transactions, events } = this.#context
    const cause = new SetupError(`a message for ${table} is missing the old row: ${advice}`)
    const namespaces = [...(this.#touchedNamespaces?.get(table) ?? [])]
    if (namespaces.length === 0 || namespaces.includes(ANY_NAMESPACE)) throw cause

    await transactions.sendOrDefer(
      namespaces.map((namespace) => ({ invalidation: { kind: 'epoch', name: epochName(namespace) }, namespace })),
    )
    cause.message +=
      '. Until then, namespaces that the handler has not yet invalidated in this process can keep stale values'
    reportChangesLost(events, [table], cause, namespaces)
  }
}
