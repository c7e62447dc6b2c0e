// One node of a quorum. A node is a store that may be slow, may hang, or may be the same server as another node. The
// sender of a request always gets a reply within a time limit: an answer, an error or a timeout. If the node answers
// after the timeout, the sender gets that answer too, because the node has applied the request.
import { messageOf } from '../../../core/causes.js'
import type { Clock, Timer } from '../../../core/clock.js'
import { HoldfastError, InvalidArgumentError, StoreError } from '../../../core/errors.js'
import { getTimeoutReason } from '../../../core/store-call.js'
import type { CallOptions, LeaseStore } from '../../../protocol/contract.js'

/** The answer of a node, or its error. The outcome of a StoreError says whether the request may have been applied. */
export type NodeReply<T> =
  | { readonly is: 'answer'; readonly answer: T }
  | { readonly is: 'failed'; readonly error: HoldfastError }

/** Receives the reply of a node. */
export interface ReplyListener<T> {
  /** Called once within the time limit, with the answer, an error or a timeout. */
  onReply(reply: NodeReply<T>): void
  /** Called with a reply that arrives after the timeout. */
  onLateReply?(reply: NodeReply<T>): void
}

/** Whether a failed request may have been applied, or may still be on its way. */
export const hasUnknownOutcome = (error: HoldfastError): boolean =>
  error instanceof StoreError && error.outcome === 'unknown'

/**
 * Extra time for slow nodes. When a time limit runs out, it is extended if too few nodes have answered for a majority,
 * and the pending nodes could still complete that majority.
 */
export interface TimeoutExtension {
  /** The longest time that is added. */
  readonly ms: number
  /** How many nodes may fail without making a majority impossible. For example, 2 of 5. */
  readonly spareNodes: number
}

type OnTimeout = (waitedMs: number) => void

/** The timeout of requests that are sent to several nodes together. They share one timer. */
export class SharedTimeout {
  readonly ms: number
  readonly extension: TimeoutExtension | undefined
  readonly #clock: Clock
  readonly #keepAlive: boolean
  readonly #open = new Set<OnTimeout>()
  #timer: Timer | undefined
  #failures = 0

  /** With `keepAlive`, the timer keeps the process alive. */
  constructor(clock: Clock, ms: number, keepAlive = true, extension?: TimeoutExtension) {
    this.ms = ms
    this.extension = extension
    this.#clock = clock
    this.#keepAlive = keepAlive
  }

  /** Calls `onTimeout` at the timeout, unless `end` is called before. */
  addRequest(onTimeout: OnTimeout): void {
    this.#open.add(onTimeout)
    if (this.#timer !== undefined) return
    this.#timer = this.#clock.setTimer(this.ms, () => this.#expire(this.extension?.ms ?? 0))
    if (!this.#keepAlive) this.#timer.keepAlive(false)
  }

  #expire(extensionLeftMs: number): void {
    const spare = (this.extension?.spareNodes ?? 0) - this.#failures
    if (extensionLeftMs > 0 && spare >= 0 && this.#open.size > spare) {
      const ms = Math.min(this.ms, extensionLeftMs)
      this.#timer = this.#clock.setTimer(ms, () => this.#expire(extensionLeftMs - ms))
      this.#timer.keepAlive(false) // The client has timers of its own while it waits.
      return
    }
    const late = [...this.#open]
    this.#open.clear()
    for (const onTimeout of late) onTimeout(this.ms + (this.extension?.ms ?? 0) - extensionLeftMs)
  }

  finishRequest(onTimeout: OnTimeout, hasFailed = false): void {
    if (hasFailed) this.#failures++
    if (!this.#open.delete(onTimeout) || this.#open.size > 0) return
    this.#timer?.cancel()
    this.#timer = undefined
  }
}

/** The server ids of the nodes. */
export class ServerIdRegistry {
  readonly #ids = new Map<number, string>()
  /** Set when two nodes turn out to be one server. All further calls fail with this error. */
  duplicateError: InvalidArgumentError | undefined

  /** Records the server id of a node. Throws if another node has the same id, since that server would vote twice. */
  register(index: number, id: string): void {
    const isNew = !this.#ids.has(index)
    const other = [...this.#ids].find(([one, known]) => known === id && one !== index)?.[0]
    if (other === undefined) {
      this.#ids.set(index, id)
      return
    }
    if (!isNew)
      throw new StoreError(
        `node ${index} now points to the same server as node ${other}, so it has no vote: correct its address, or remove it`,
        { outcome: 'none' },
      )
    this.duplicateError = new InvalidArgumentError(
      `stores[${Math.max(index, other)}]`,
      id,
      `must not be the same server as stores[${Math.min(index, other)}] or a replica of it, which would be counted twice`,
    )
    throw this.duplicateError
  }
}

/**
 * At most this many background requests of one kind run at once, so that a backlog cannot flood a node that has just
 * recovered.
 */
export const BACKGROUND_CONCURRENCY = 16

/** A request that has not been sent yet. */
interface UnsentRequest {
  start(): void
  fail(thrown: unknown): void
}

export class QuorumNode {
  readonly store: LeaseStore
  /** The node's index in the list of stores. */
  readonly index: number
  /** How the node's latest request ended. A timeout counts as `failed`. */
  lastReply: 'none' | 'answer' | 'failed' = 'none'
  readonly #clock: Clock
  readonly #servers: ServerIdRegistry
  /** Whether the server id has been checked. A store without `serverId` is trusted. */
  #isIdChecked: boolean
  /** How often the server id has been checked. */
  #idChecks = 0
  /** The requests that wait for the latest id check. Undefined if the next request must start another check. */
  #waitingForId: Set<UnsentRequest> | undefined
  /** The call of the latest id check. */
  #identifyCall: CallOptions = {}
  /** Requests that have neither been answered nor timed out. */
  #requestsInFlight = 0
  readonly #onIdle: (() => void)[] = []

  constructor(store: LeaseStore, index: number, clock: Clock, servers: ServerIdRegistry) {
    this.store = store
    this.index = index
    this.#clock = clock
    this.#servers = servers
    this.#isIdChecked = store.serverId === undefined
  }

  get label(): string {
    return `node ${this.index} (${this.store.name})`
  }

  /** Sends one request, and waits no longer than the limit. Never throws. */
  send<T>(
    what: string,
    limit: SharedTimeout,
    send: (store: LeaseStore, call: CallOptions) => Promise<T>,
    listener: ReplyListener<T>,
  ): void {
    let hasTimedOut = false
    let sent = false
    let waiting: Set<UnsentRequest> | undefined
    const idChecks = this.#idChecks
    const onTimeout = (waitedMs: number) => {
      hasTimedOut = true
      waiting?.delete(request)
      this.lastReply = 'failed'
      this.#requireIdCheck(idChecks)
      const reason = getTimeoutReason(sent ? call : this.#identifyCall)
      const advice = `check that server, or raise nodeTimeoutMs${reason === undefined ? '' : `; ${reason}`}`
      const text = `${this.label} did not respond to ${what} within ${Math.round(waitedMs)} ms (${advice})`
      listener.onReply({ is: 'failed', error: new StoreError(text, { outcome: sent ? 'unknown' : 'none' }) })
      this.#countReply()
    }
    this.#requestsInFlight++
    limit.addRequest(onTimeout)
    const settle = (reply: NodeReply<T>) => {
      limit.finishRequest(onTimeout, reply.is === 'failed')
      if (!hasTimedOut) {
        this.lastReply = reply.is
        if (reply.is === 'failed' && reply.error instanceof StoreError) this.#requireIdCheck(idChecks)
        listener.onReply(reply)
        this.#countReply()
      } else listener.onLateReply?.(reply)
    }
    const call = { timeoutMs: limit.ms, ...(limit.extension && { lateMs: limit.extension.ms }) }
    const request: UnsentRequest = {
      start: () => {
        sent = true
        this.#send(send, call).then((answer) => settle({ is: 'answer', answer }), request.fail)
      },
      fail: (thrown) => settle({ is: 'failed', error: this.#asError(what, thrown) }),
    }
    if (this.#isIdChecked) request.start()
    else {
      waiting = this.#waitingForId ?? this.#startIdCheck(call)
      waiting.add(request)
    }
  }

  /** Sends one request, with a timeout that does not keep the process alive. Never rejects. */
  sendInBackground<T>(
    what: string,
    timeoutMs: number,
    send: (store: LeaseStore, call: CallOptions) => Promise<T>,
    late: (reply: NodeReply<T>) => void = () => {},
  ): Promise<NodeReply<T>> {
    return new Promise((reply) =>
      this.send(what, new SharedTimeout(this.#clock, timeoutMs, false), send, { onReply: reply, onLateReply: late }),
    )
  }

  /** Resolves when no request is in flight. */
  waitUntilIdle(): Promise<void> {
    return this.#requestsInFlight === 0 ? Promise.resolve() : new Promise((resolve) => this.#onIdle.push(resolve))
  }

  #countReply(): void {
    this.#requestsInFlight--
    if (this.#requestsInFlight === 0) for (const idle of this.#onIdle.splice(0)) idle()
  }

  /** Turns a store's synchronous error into a rejection. */
  #send<T>(send: (store: LeaseStore, call: CallOptions) => Promise<T>, call: CallOptions): Promise<T> {
    try {
      return Promise.resolve(send(this.store, call))
    } catch (error) {
      return Promise.reject(error)
    }
  }

  /**
   * Called when a request has failed. After a failure, the node's address may lead to another server, so the server id
   * must be checked again. New requests wait for that check, so a hung node gets only one request at a time.
   *
   * `idChecks` is the number of finished checks when the failed request began. If another check has finished since
   * then, the id is recent enough, and is not checked again.
   */
  #requireIdCheck(idChecks: number): void {
    if (idChecks === this.#idChecks) this.#isIdChecked = this.store.serverId === undefined
  }

  /**
   * Returns the set in which requests wait for this check. On a hung server the check never settles, so its promise
   * would keep every attached request in memory. A request can leave the set at its timeout.
   *
   * A hung Redis server still gets up to one `INFO` per request timeout. Its client keeps those commands in memory
   * until the server responds or the connection closes.
   */
  #startIdCheck(call: CallOptions): Set<UnsentRequest> {
    const waiting = new Set<UnsentRequest>()
    const limit = new SharedTimeout(this.#clock, call.timeoutMs ?? 0, false)
    const stopSharing = (): void => {
      if (this.#waitingForId === waiting) this.#waitingForId = undefined
    }
    const finish = (proceed: (request: UnsentRequest) => void): void => {
      limit.finishRequest(stopSharing)
      stopSharing()
      for (const request of waiting) proceed(request)
      waiting.clear()
    }
    this.#identify(call).then(
      () => finish((request) => request.start()),
      (thrown) => finish((request) => request.fail(thrown)),
    )
    this.#waitingForId = waiting
    limit.addRequest(stopSharing) // if the answer is lost, the next request starts a new check
    return waiting
  }

  async #identify(call: CallOptions): Promise<void> {
    this.#identifyCall = call
    let id: string | undefined
    try {
      id = await this.store.serverId?.(call)
    } catch (cause) {
      throw new StoreError(`${this.label} could not be identified, so check that server: ${messageOf(cause)}`, {
        outcome: 'none',
        permanent: cause instanceof StoreError && cause.permanent,
        cause,
      })
    }
    if (id !== undefined) this.#servers.register(this.index, id)
    this.#isIdChecked = true
    this.#idChecks++
  }

  /** If a store throws anything other than a HoldfastError, the request may or may not have been applied. */
  #asError(what: string, thrown: unknown): HoldfastError {
    if (thrown instanceof HoldfastError) return thrown
    const text = `${this.label} failed during ${what}: ${messageOf(thrown)}`
    return new StoreError(text, { outcome: 'unknown', cause: thrown })
  }
}
