// Turns changed rows into invalidations by calling the application's handlers.
import { checkFunction } from '../../core/checks.js'
import { InvalidArgumentError } from '../../core/errors.js'
import type { Context } from '../context.js'
import { CACHE_EPOCH, keyText } from '../names.js'
import type { Change } from '../write/invalidator.js'
import type { ChangeHandlers, RowChange } from './types.js'

export const CLEAR_ALL: Change = { invalidation: { kind: 'epoch', name: CACHE_EPOCH }, namespace: '' }

/** The name under which a follower keeps its progress in the store. */
export const checkpointName = (parts: readonly string[]): string => `{meta}:follow:${parts.map(keyText).join()}`

export class Handlers {
  readonly tables: readonly string[]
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
  }

  /** If a handler throws, the cache is cleared. Skipping the row would leave a stale value; retries could stall. */
  async invalidationsFor(rows: () => readonly RowChange[]): Promise<Change[]> {
    const { transactions, events } = this.#context
    try {
      return await transactions.collect(async () => {
        for (const { table, row } of rows()) {
          const handler = this.#byTable.get(table)
          if (handler !== undefined) await (row === null ? transactions.submit([CLEAR_ALL]) : handler(row))
        }
      })
    } catch (cause) {
      events.emit({ type: 'changes-lost', cause })
      return [CLEAR_ALL]
    }
  }
}
