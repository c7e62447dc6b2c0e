// Runs a pure protocol on documents, one for each key. A step has three parts. The stamp writes the server's time into
// the document and returns it. The protocol then decides in this process. The swap stores the new state, unless the
// document's version has changed since the stamp; in that case the step starts again.
//
// A swap never creates a document. So a swap that arrives after its document was pruned cannot bring back an old token.
import { backoffMs } from '../../../core/backoff.js'
import { StoreError } from '../../../core/errors.js'
import type { Random } from '../../../core/random.js'
import { sleep } from '../../../core/sleep.js'
import { foreignValueError } from '../../shared/common.js'
import type { Collection, Document, Session } from './client.js'
import type { MongodbDriver, Request } from './driver.js'
import { checkSameId, codeOf, DUPLICATE_KEY, explainStandalone } from './failure.js'

/** How one kind of state is stored. */
export interface Layout<State> {
  /** The value of the field `format`. Documents with another value are never changed. */
  readonly format: string
  /** The write concern of a stamp. */
  readonly stampConcern: object
  /** Further fields of a new document. */
  readonly initial?: Document
  decode(document: Document): State
  /** The fields that store `state`. */
  encode(state: State, nowMs: number): Document
  /** Is told the state in which a step has left a document. `sentMs` is the local time before the stamp. */
  onSettled?(key: string, snapshot: Snapshot<State>, sentMs: number): void
}

export interface Snapshot<State> {
  readonly state: State
  readonly version: string
  /** The server's time. */
  readonly nowMs: number
}

/** Returns the same `state` object if nothing changes. It runs again after a lost swap. */
export type Decide<State, Answer> = (state: State, nowMs: number) => { readonly state: State; readonly answer: Answer }

interface Pending<State> {
  readonly request: Request
  readonly decide: Decide<State, unknown>
  resolve(answer: unknown): void
  reject(error: unknown): void
}

/** Steps wait this long at most for the earlier steps on their key, whose connection may be half-open. */
const TURN_MS = 500
const AFTER_LOST_SWAP = { minMs: 5, maxMs: 50, jitter: 1 }
export const UPSERT: object = { upsert: true, returnDocument: 'after' }
const FIELDS = { format: 1, version: 1, stamp: 1, state: 1, request: 1, requestedAt: 1, now: '$$NOW' }

export class Documents<State> {
  readonly driver: MongodbDriver
  readonly layout: Layout<State>
  readonly #random: Random
  /** For each key with steps in flight, the steps that wait for their turn. */
  readonly #waiting = new Map<string, Pending<State>[]>()

  constructor(driver: MongodbDriver, layout: Layout<State>, random: Random) {
    this.driver = driver
    this.layout = layout
    this.#random = random
  }

  /** One atomic step. The steps that have waited for the same key share one stamp and one swap. */
  step<Answer>(key: string, request: Request, decide: Decide<State, Answer>): Promise<Answer> {
    return new Promise((resolve, reject) => {
      const pending = { request, decide, resolve, reject }
      if (this.#waiting.get(key)?.push(pending) === undefined) this.#takeTurn(key, [pending])
    })
  }

  /** A step in the application's transaction. The driver's errors pass unchanged, so that `withTransaction` retries. */
  async stepIn<Answer>(session: Session, collection: Collection, key: string, decide: Decide<State, Answer>) {
    const stamped = await this.#sendStamp(collection, key, { session }).catch((error: unknown) => {
      throw codeOf(error) === DUPLICATE_KEY ? this.#foreignError(key) : explainStandalone(error)
    })
    const before = this.snapshotOf(key, stamped)
    const { state, answer } = decide(before.state, before.nowMs)
    // The stamp has locked the document until the transaction ends, so this swap cannot be lost.
    if (state !== before.state) await this.#sendSwap(collection, key, before, state, this.#random.claim(), { session })
    return answer as Answer
  }

  /** Stores `state` if the document is still as in `before`. Returns the new version, or undefined. */
  async swap(key: string, request: Request, before: Snapshot<State>, state: State): Promise<string | undefined> {
    const version = this.#random.claim()
    const { matchedCount } = await this.driver.send({ ...request, writes: true }, (collection, limits) =>
      this.#sendSwap(collection, key, before, state, version, limits),
    )
    return Number(matchedCount) === 1 ? version : undefined
  }

  /** Only reads. The time is good enough to show a state, but not to change it: it can be a router's. */
  async read(key: string, request: Request): Promise<Snapshot<State> | undefined> {
    const [document] = await this.#find(request, { _id: key }, {})
    if (document === undefined) return undefined
    if (document.format !== this.layout.format) throw this.#foreignError(key)
    return this.snapshotOf(key, document, document.now)
  }

  /** Like `read`, for the documents that match. With `clock: 'stamp'`, the time is that of their last stamp. */
  async readAll(
    request: Request,
    filter: Document,
    { clock = 'now', ...options }: { clock?: 'now' | 'stamp'; sort?: Document; limit?: number } = {},
  ): Promise<Map<string, Snapshot<State>>> {
    const documents = await this.#find(request, { ...filter, format: this.layout.format }, options)
    return new Map(documents.map((one) => [String(one._id), this.snapshotOf(String(one._id), one, one[clock])]))
  }

  snapshotOf(key: string, document: Document, time: unknown = document.stamp): Snapshot<State> {
    checkSameId(key, document._id, this.driver.name)
    const nowMs = Math.max(Number(time), Number(document.stamp))
    if (typeof document.version !== 'string' || Number.isNaN(nowMs)) throw this.#foreignError(key)
    return { state: this.layout.decode(document), version: document.version, nowMs }
  }

  #takeTurn(key: string, steps: Pending<State>[]): void {
    const next: Pending<State>[] = []
    this.#waiting.set(key, next)
    const passTurn = (): void => {
      timer.cancel()
      if (this.#waiting.get(key) !== next) return
      if (next.length === 0) this.#waiting.delete(key)
      else this.#takeTurn(key, next)
    }
    const timer = this.driver.clock.setTimer(TURN_MS, passTurn)
    void this.#run(key, new Set(steps)).then(passTurn)
  }

  /** Settles every step. After an unknown outcome nothing is repeated: a second revoke could hit the next holder. */
  async #run(key: string, steps: Set<Pending<State>>): Promise<void> {
    const { clock } = this.driver
    try {
      for (let attempt = 1; steps.size > 0; attempt++) {
        const sentMs = clock.monoMs()
        const { request } = [...steps].reduce((a, b) => (b.request.deadlineMs > a.request.deadlineMs ? b : a))
        const before = await this.#stamp(key, request)
        this.#dropOverdue(key, steps, 0)
        if (before !== undefined && (await this.#apply(key, request, steps, before, sentMs))) return
        const pauseMs = backoffMs(attempt, AFTER_LOST_SWAP, this.#random.unit())
        this.#dropOverdue(key, steps, pauseMs + clock.monoMs() - sentMs)
        await sleep(clock, pauseMs)
      }
    } catch (error) {
      for (const step of steps) step.reject(error)
    }
  }

  /** Decides the steps in order and stores the result. Returns false if the swap was lost. */
  async #apply(key: string, request: Request, steps: Set<Pending<State>>, before: Snapshot<State>, sentMs: number) {
    let { state } = before
    const answers = [...steps].map(({ decide }) => {
      const decided = decide(state, before.nowMs)
      state = decided.state
      return decided.answer
    })
    const version = state === before.state ? before.version : await this.swap(key, request, before, state)
    if (version === undefined) return false
    this.layout.onSettled?.(key, { state, version, nowMs: before.nowMs }, sentMs)
    for (const [i, step] of [...steps].entries()) step.resolve(answers[i])
    return true
  }

  /** Rejects the steps that have less than `neededMs` left. */
  #dropOverdue(key: string, steps: Set<Pending<State>>, neededMs: number): void {
    for (const step of steps) {
      if (this.driver.clock.monoMs() + neededMs < step.request.deadlineMs) continue
      steps.delete(step)
      const message = `${step.request.what} was not applied in time: check whether MongoDB is slow, or many clients write "${key}"`
      step.reject(new StoreError(message, { outcome: 'none' }))
    }
  }

  /** Returns undefined if another client created the document at the same moment. */
  async #stamp(key: string, request: Request): Promise<Snapshot<State> | undefined> {
    try {
      const stamped = await this.driver.send(request, (collection, limits) =>
        this.#sendStamp(collection, key, { ...this.layout.stampConcern, ...limits }),
      )
      return this.snapshotOf(key, stamped)
    } catch (error) {
      if (codeOf(error) !== DUPLICATE_KEY) throw error
      if (!/index: _id_ /.test(String(error))) throw uniqueIndexError(this.driver.name, error)
      await this.read(key, request) // throws for a document of another format
      return undefined
    }
  }

  /** `$currentDate` is the clock of the shard that has the document, whereas `$$NOW` is the clock of a router. */
  #sendStamp(collection: Collection, key: string, options: object): Promise<Document> {
    const { format, initial } = this.layout
    const update = { $currentDate: { stamp: true }, $setOnInsert: { ...initial, version: this.#random.claim() } }
    return collection.findOneAndUpdate({ _id: key, format }, update, { ...UPSERT, ...options })
  }

  #sendSwap(to: Collection, key: string, before: Snapshot<State>, state: State, version: string, options: object) {
    const update = { $set: { ...this.layout.encode(state, before.nowMs), version } }
    return to.updateOne({ _id: key, version: before.version }, update, options)
  }

  #find(request: Request, filter: Document, options: object): Promise<Document[]> {
    return this.driver.send(request, (collection, limits) =>
      collection.find(filter, { projection: FIELDS, batchSize: 1_000, ...options, ...limits }).toArray(),
    )
  }

  #foreignError(key: string): StoreError {
    const remedy = 'use another collection, upgrade Holdfast if a newer version wrote it'
    return foreignValueError(key, `the collection ${this.driver.name}`, remedy)
  }
}

const uniqueIndexError = (collection: string, error: unknown): StoreError =>
  new StoreError(`the collection ${collection} has a unique index: use a collection that only Holdfast uses`, {
    outcome: 'none',
    permanent: true,
    cause: (error as Error).cause,
  })
