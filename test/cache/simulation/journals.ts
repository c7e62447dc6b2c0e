// A write-behind journal in the simulated database. It implements the contract of src/cache/write/journal.ts.
import type { JournalBackend, JournalScope, StoredJournalEntry } from '../../../src/cache/write/journal.js'
import type { Database } from './database.js'
import type { Row } from './features.js'
import type { History } from './history.js'

const QUERY_MS = 5

/** The writes of an open transaction. */
type Transaction = (readonly [number, Row])[]

/** Whether a process can decode the entry. If not, the entry is foreign to that process. */
const isReadable = ({ meets }: JournalScope, { needs }: StoredJournalEntry) =>
  needs.every((need) => meets.includes(need))

export class JournalTable {
  readonly #database: Database
  readonly #history: History
  readonly #writeRow: (key: number, version: number) => void
  #entries: StoredJournalEntry[] = []
  #lastId = 0
  /** Acts as the journal's lock, because only one process at a time may take entries. */
  #runningTake: Promise<unknown> | undefined

  constructor(database: Database, history: History, writeRow: (key: number, version: number) => void) {
    this.#database = database
    this.#history = history
    this.#writeRow = writeRow
  }

  /** Returns the journal for one process, which runs this release of the application. */
  open(release: number): JournalBackend<number, Row> {
    const query = <Result>(effect: () => Result) => this.#database.query(QUERY_MS, effect)
    return {
      kind: 'journal',
      everyMs: 500,
      maxEntries: 500,
      saveTimeoutMs: 10_000,
      save: (tx: Transaction, rows) => {
        if (rows.some(([, row]) => row.release !== release))
          this.#history.violations.push(`release ${release} saved a value of another shape`)
        tx.push(...rows)
      },
      delete: undefined,
      append: (_, entries) =>
        query(() => {
          for (const entry of entries) {
            // A write counts as committed once it is in the journal. The number in the entry's name is its key.
            this.#history.commit(Number(/\d+/.exec(entry.name)))
            this.#entries.push({ ...entry, id: String(++this.#lastId) })
          }
        }),
      newest: (_, names) =>
        query(() => names.flatMap((name) => this.#entries.findLast((entry) => entry.name === name) ?? [])),
      remaining: (_, ids) => query(() => ids.filter((id) => this.#entries.some((entry) => entry.id === id))),
      backlog: (scope) =>
        query(() => {
          const foreign = this.#entries.find((entry) => !isReadable(scope, entry))
          return {
            ageMs: this.#entries.length > 0 ? 0 : undefined,
            foreign: foreign && { ...foreign, ageMs: 0 },
            isBlocked: foreign !== undefined && this.#entries.some((entry) => isReadable(scope, entry)),
            other: undefined,
          }
        }),
      take: async (request, saveEntries) => {
        while (request.wait && this.#runningTake !== undefined) await this.#runningTake
        if (this.#runningTake !== undefined) return false

        const taking = this.#take(request, saveEntries)
        this.#runningTake = taking.catch(() => {}).then(() => (this.#runningTake = undefined))
        return taking
      },
      drop: () => Promise.reject(new Error('the simulation deletes no rows')),
      isLockConflict: () => false,
    }
  }

  async #take(...[request, saveEntries]: Parameters<JournalBackend<number, Row>['take']>): Promise<boolean> {
    const taken = await this.#database.query(QUERY_MS, () => {
      // Later entries of a name wait behind a foreign entry.
      const blockedNames = new Set(request.except)
      const available = this.#entries.filter((entry) => {
        if (!isReadable(request, entry)) blockedNames.add(entry.name)
        return !blockedNames.has(entry.name)
      })
      return available.slice(0, request.limit)
    })

    const tx: Transaction = []
    await saveEntries(tx as never, taken)

    // The commit writes the rows and deletes their entries in one step.
    await this.#database.query(QUERY_MS, () => {
      request.signal.throwIfAborted()
      for (const [key, { version }] of tx) this.#writeRow(key, version)
      this.#entries = this.#entries.filter((entry) => !taken.includes(entry))
    })
    return taken.length === request.limit
  }
}
