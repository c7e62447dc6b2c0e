// Resolves misses with one load for all processes (single-flight). In each process, the reads of a key share a flight.
// The flight asks the store for a ticket, and either loads the value or waits for the process that has the ticket.
//
// A read that joins a flight may have begun after a write that the flight's value lacks. So an outcome is valid only
// for reads that began before the load, or before the store confirmed the value.

import { sleep } from '../../core/sleep.js'
import { type ClaimAnswer, ticketOf } from '../backend/contract.js'
import { startOf } from '../backend/entry.js'
import type { Context } from '../context.js'
import type { CacheKey } from '../types.js'
import type { Status } from './epoch.js'
import { type Loaded, storeLoaded } from './fill.js'
import type { Lookup } from './lookup.js'
import type { Outcome } from './outcome.js'
import type { Loader, Source, Target } from './source.js'

const POLL_MS = 20
/** After this many loads of other processes have left no usable value, a flight loads without a ticket. */
const OTHER_LOADS_MAX = 2

export interface Miss<Key> extends Target<Key> {
  /** The start of the stored text that could not be used, if there is one. */
  unusable: string
}

interface Flight<Key> extends Miss<Key> {
  /** The tickets of other processes that this flight has waited for. */
  readonly otherTickets: Set<string>
  unusableTexts: number
  grantedAtMs?: number
  resolve(outcome: Outcome): void
  reject(error: unknown): void
}

/** The state shared by all flights that one read has started. */
interface Group<Key, Value> {
  readonly loader: Loader<Key, Value>
  readonly token: string
  /** Undefined if the store was down when the read began. */
  readonly status: Status | undefined
}

export class Flights<Key extends CacheKey, Value> {
  readonly #context: Context
  readonly #source: Source<Key, Value>
  readonly #lookup: Lookup<Key, Value>

  constructor(context: Context, source: Source<Key, Value>, lookup: Lookup<Key, Value>) {
    this.#context = context
    this.#source = source
    this.#lookup = lookup
  }

  /** Joins the running flight of each key, or starts a new flight. */
  join(misses: readonly Miss<Key>[], loader: Loader<Key, Value>, status: Status | undefined): Promise<Outcome>[] {
    const started: Flight<Key>[] = []
    const outcomes = misses.map((miss) => this.#context.flights.get(miss.name) ?? this.#create(miss, started))
    if (started.length > 0) void this.#run(started, { loader, status, token: this.#context.random.claim() })
    return outcomes
  }

  #create(miss: Miss<Key>, started: Flight<Key>[]): Promise<Outcome> {
    const { flights } = this.#context
    const outcome = new Promise<Outcome>((resolve, reject) => {
      started.push({ ...miss, otherTickets: new Set(), unusableTexts: 0, resolve, reject })
    })
    const remove = () => flights.get(miss.name) === outcome && flights.delete(miss.name)
    outcome.then(remove, remove)
    flights.set(miss.name, outcome)
    return outcome
  }

  async #run(flights: readonly Flight<Key>[], group: Group<Key, Value>): Promise<void> {
    const { connection, time } = this.#context
    let waiting = flights
    while (group.status !== undefined && connection.failure === undefined) {
      try {
        waiting = await this.#claim(waiting, group, group.status)
      } catch {
        // The store may still carry out the claim, and other processes would wait for its tickets.
        connection.abandon(namesOf(waiting), group.token)
        break
      }
      if (waiting.length === 0) return
      await sleep(time.clock, POLL_MS)
    }
    this.#startLoads(waiting, group, 0)
  }

  /** Asks for tickets and acts on the answers. Returns the flights that have to wait. */
  async #claim(flights: readonly Flight<Key>[], group: Group<Key, Value>, status: Status): Promise<Flight<Key>[]> {
    const { connection, reads: confirmedAfter } = this.#context
    const answers = await connection.call((store) => store.claim(flights, group.token, this.#source.loadTimeoutMs))
    const names = namesOf(flights)
    const texts = new Map(answers.map((one, i) => [names[i] as string, one.is === 'cached' ? one.text : undefined]))
    const { hits } = await this.#lookup.validate(names, texts, status)
    const needsTags = this.#source.options.tags !== undefined && answers.some(({ is }) => is === 'granted')
    const tagCounter = needsTags ? (await connection.call((store) => store.tagVersions([], 0))).counter : 0

    const waiting: Flight<Key>[] = []
    const loading: Flight<Key>[] = []
    for (const [i, flight] of flights.entries()) {
      const hit = hits[i]
      if (hit !== undefined && hit.expiredMs < 0) {
        flight.resolve({ payload: hit.entry.payload, loadedAfter: 0, stored: { entry: hit.entry, confirmedAfter } })
      } else if (mustWait(flight, answers[i] as ClaimAnswer)) waiting.push(flight)
      else loading.push(flight)
    }
    this.#startLoads(loading, group, tagCounter)
    return waiting
  }

  #startLoads(flights: readonly Flight<Key>[], group: Group<Key, Value>, tagCounter: number): void {
    if (flights.length === 0) return
    for (const part of group.loader.takesMany ? [flights] : flights.map((flight) => [flight])) {
      this.#load(part, group, tagCounter).catch((error) => this.#fail(part, group, error))
    }
  }

  async #load(flights: readonly Flight<Key>[], group: Group<Key, Value>, tagCounter: number): Promise<void> {
    const { connection, loadLimit } = this.#context
    const { loader, token, status } = group
    let loadedAfter = 0
    const load = () => {
      loadedAfter = this.#context.reads
      return this.#source.load(flights, loader)
    }
    const isLimited = connection.failure !== undefined || loadLimit.isWarmingUp || flights.some(hasWaited)
    const values = await (isLimited ? loadLimit.run(flights[0]?.name ?? '', connection.failure, load) : load())

    const loaded: (Loaded & { readonly flight: Flight<Key> })[] = []
    for (const [i, flight] of flights.entries()) {
      try {
        const { key, name, grantedAtMs } = flight
        const prepared = this.#source.prepare(key, values[i] as Value)
        if (grantedAtMs === undefined) flight.resolve({ payload: prepared.payload, loadedAfter })
        else loaded.push({ ...prepared, name, grantedAtMs, ticket: ticketOf(token, grantedAtMs), flight })
      } catch (error) {
        this.#fail([flight], group, error)
      }
    }
    if (status === undefined || loaded.length === 0) return

    const confirmedAfter = this.#context.reads
    const entries = await storeLoaded(this.#context, this.#source, loaded, { epoch: status.epoch, tagCounter })
    connection.abandon(namesOf(loaded.filter(({ name }) => !entries.has(name))), token)
    for (const { name, payload, flight } of loaded) {
      const entry = entries.get(name)
      flight.resolve({ payload, loadedAfter, ...(entry && { stored: { entry, confirmedAfter } }) })
    }
  }

  #fail(flights: readonly Flight<Key>[], { token }: Group<Key, Value>, error: unknown): void {
    this.#context.connection.abandon(namesOf(flights.filter(({ grantedAtMs }) => grantedAtMs !== undefined)), token)
    for (const flight of flights) flight.reject(error)
  }
}

const namesOf = (items: readonly { readonly name: string }[]): string[] => items.map(({ name }) => name)

/** Whether the flight has waited for another process that stored no value. The database may then be overloaded. */
const hasWaited = (flight: Flight<unknown>): boolean => flight.otherTickets.size > 0

/** Records an answer without a usable value. Returns true if the flight should poll again, false if it must load. */
function mustWait(flight: Flight<unknown>, answer: ClaimAnswer): boolean {
  switch (answer.is) {
    case 'granted':
      flight.grantedAtMs = answer.atMs
      return false
    case 'writing':
      return false
    case 'loading':
      return flight.otherTickets.add(answer.ticket).size <= OTHER_LOADS_MAX
    case 'cached':
      flight.unusable = startOf(answer.text)
      return ++flight.unusableTexts <= OTHER_LOADS_MAX
  }
}
