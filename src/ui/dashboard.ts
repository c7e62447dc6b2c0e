// Builds the data of the dashboard page from the latest poll of the store. It also carries out the two actions that the
// page offers: stopping a holder and freeing a key.
import type { ClientInternals, LockClient } from '../client/create-leases.js'
import { hidePasswords } from '../core/passwords.js'
import type { Json } from '../protocol/contract.js'
import { Poller } from './poller.js'
import type { Thresholds } from './problems.js'
import { allRows, isRegister, kindOf, rowOf, type Snapshot, termsOf } from './rows.js'
import { type KeyView, type ListView, type Row, rangeFor, type Status } from './views.js'

const ROWS_MAX = 100
const PROBLEMS_MAX = 20
const TERMS_PER_ROW_MAX = 40
const TERMS_PER_KEY_MAX = 2_000
const SECRET_FIELD = /passw|secret|^pwd$|^claim$|authorization|api_?key/i

export interface DashboardOptions {
  readonly leases: LockClient
  readonly internals: ClientInternals
  readonly hasActions: boolean
  /** The name of the store in the page's header. */
  readonly storeName: string
  readonly thresholds: Thresholds
  /** How long polling goes on after the last visit. */
  readonly lingerMs: number
}

export class Dashboard {
  readonly options: DashboardOptions
  readonly poller: Poller
  #rows: (ReturnType<typeof allRows> & { readonly polledMs: number | undefined }) | undefined

  constructor(options: DashboardOptions) {
    this.options = options
    this.poller = new Poller(options.internals.context, options.lingerMs)
  }

  /**
   * Returns the overview, with at most `ROWS_MAX` rows. A row matches if its key or the name of one of its processes
   * contains `search`. If `kind` is not empty, the row must also be of that kind.
   */
  async list(search: string, kind: string): Promise<ListView> {
    const { poller } = this
    await poller.visit()
    const status = this.#status()
    const snapshot = this.#snapshot(status)
    if (this.#rows?.polledMs === undefined || this.#rows.polledMs !== poller.polledMs)
      this.#rows = { ...allRows(snapshot), polledMs: poller.polledMs }
    const { current, ended } = this.#rows

    const counts = { lease: 0, leader: 0, schedule: 0, partition: 0 }
    for (const row of current) counts[row.kind]++
    const problems = current.flatMap((row) => row.problems)
    const text = search.trim().toLowerCase()
    const has = (name: string): boolean => name.toLowerCase().includes(text)
    const found = current.filter(
      (row) => (kind === '' || row.kind === kind) && (has(row.key) || processesOf(row).some(has)),
    )
    const foundEnded = text === '' || (kind !== '' && kind !== 'lease') ? [] : ended.filter(has)
    const rows = [...found.slice(0, ROWS_MAX), ...foundEnded.slice(0, ROWS_MAX).map((key) => rowOf(snapshot, key))]
    const rangeMs = rangeFor(status.nowMs - status.sinceMs)
    return {
      ...status,
      counts,
      problems: problems.slice(0, PROBLEMS_MAX),
      problemCount: problems.length,
      matches: found.length + foundEnded.length,
      rangeMs,
      rows: rows.slice(0, ROWS_MAX).map((row) => ({
        ...row,
        terms: row.kind === 'partition' ? [] : termsOf(poller.history, row, status.nowMs - rangeMs, TERMS_PER_ROW_MAX),
      })),
    }
  }

  async key(key: string): Promise<KeyView> {
    const { poller } = this
    this.options.internals.checkKey(key)
    await poller.visit()
    // A lock or an election has one key, which can be read again on its own. A schedule or a partitioned job has
    // several keys. Reading only one of them again would mix new data with old, so these rows rely on the last listing.
    const isOneKey = ['lease', 'leader'].includes(kindOf(this.#snapshot(this.#status()), key))
    const inspected = isOneKey ? await poller.refresh(key) : undefined
    const status = this.#status()
    const row = rowOf(this.#snapshot(status), key)
    const { record, seenMs = 0, terms = [] } = poller.history.keys.get(key) ?? {}
    const oldest = record?.state === 'held' ? (record.holders?.[0] ?? record) : undefined
    return {
      ...status,
      polledMs: status.polledMs && Math.max(status.polledMs, seenMs),
      row: { ...row, terms: termsOf(poller.history, row, 0, TERMS_PER_KEY_MAX) },
      lease: record &&
        oldest && {
          token: oldest.token,
          ttlMs: record.ttlMs,
          expiresMs: seenMs + oldest.remainingMs,
          meta: oldest.meta === null ? undefined : withoutSecrets(oldest.meta),
        },
      lastHolder: row.holders.length > 0 ? undefined : inspected?.holder || terms.at(-1)?.holder,
      hasActions: this.options.hasActions && !isRegister(poller.history, key),
    }
  }

  /** Revokes the lease with this token. If the key is free or has a different holder, it only returns false. */
  async revoke(key: string, token: number, force: boolean): Promise<boolean> {
    const { poller, options } = this
    options.internals.checkKey(key)
    const record = await poller.inspect(key)
    if (record?.state !== 'held' || (record.holders?.[0] ?? record).token !== token) return false
    if (isRegister(poller.history, key)) return false
    const terms = poller.history.keys.get(key)?.openTerms ?? []
    await options.leases.revoke(key, { force })
    for (const term of terms) term.isRevoked = true
    // Read the key again, so that the page shows the revocation at once. If this read fails, the next poll shows it.
    await poller.inspect(key).catch(() => {})
    return true
  }

  #status(): Status {
    const { polledMs, sinceMs = 0, error } = this.poller
    return { store: this.options.storeName, nowMs: this.poller.now(), polledMs, sinceMs, error }
  }

  #snapshot({ polledMs, sinceMs }: Status): Snapshot {
    const { internals, thresholds } = this.options
    const { store, taskKinds: tasks } = internals.context
    const { history } = this.poller
    return { history, tasks, hasQueues: store.capabilities.fair, nowMs: polledMs ?? sinceMs, sinceMs, thresholds }
  }
}

function processesOf({ holders, waiting, partitions, schedule }: Row): string[] {
  const named = [...holders, ...(partitions?.owners ?? []), ...(schedule?.lastRun ? [schedule.lastRun] : [])]
  return [...named.map(({ holder }) => holder), ...(waiting?.holders ?? [])]
}

function withoutSecrets(meta: Json): string {
  const hide = (name: string, value: unknown): unknown =>
    SECRET_FIELD.test(name) ? '***' : typeof value === 'string' ? hidePasswords(value) : value
  return JSON.stringify(meta, hide, 2)
}
