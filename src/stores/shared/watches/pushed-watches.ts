// Wake-ups for databases with notifications. One connection listens for all waiters of this process. That connection
// can become half-open, so this class regularly sends itself a test message, called a probe. Each waiter also polls, so
// a lost message only delays the waiter (G8).
//
// The server keeps a queue of waiting claims for each key, but not every waiter is in that queue. The first character
// of a message gives its kind:
// - `!<claim>` says that this claim may acquire its key.
// - `*<key>` says that the key is free. This message is for waiters that are not in the queue.
// - `?<id>` is a probe.

import { type Backoff, backoffMs } from '../../../core/backoff.js'
import { BoundedMap } from '../../../core/bounded-map.js'
import type { Clock, Timer } from '../../../core/clock.js'
import type { Random } from '../../../core/random.js'
import type { AcquireRequest, Granted, Refused } from '../../../protocol/contract.js'
import { type KeyWatcher, KeyWatchers } from './key-watchers.js'

/** How long a channel stays open without watchers, so that the next waiter for a busy key need not subscribe. */
const IDLE_MS = 10_000
const TICK_MS = 2_500
const PROBE_INTERVAL_MS = 5_000
const PROBE_TIMEOUT_MS = 2_000
/** The pauses before a failed subscription is repeated. */
const RETRY: Backoff = { minMs: 50, maxMs: 2_000 }
const EARLY_MAX = 1_024
const QUEUED_MAX = 20_000

export interface PushConnection {
  /** Resolves when the subscription is in place. Omit it if the connection has one fixed channel. */
  subscribe?(channel: string): Promise<unknown>
  unsubscribe?(channel: string): Promise<unknown>
  /**
   * Pass `halfOpen` if the connection has stopped receiving. Other stores that share the connection must then reconnect
   * too.
   */
  close(halfOpen?: boolean): void
}

export interface PushEvents {
  onMessage(message: string): void
  /** The connection broke, so messages may be lost. If `reconnected`, the client has restored the connection. */
  onLost(reconnected: boolean): void
}

export interface PushedWatchesOptions {
  readonly clock: Clock
  readonly random: Random
  open(events: PushEvents): Promise<PushConnection>
  /**
   * Returns the channel on which a watcher of `key` listens. `isQueued` says whether the watcher's claim is in the
   * key's queue on the server. Default: one channel for everything.
   */
  channelOf?(key: string, isQueued: boolean): string
  /** Registers for a `*key` notification, which the server sends when the key becomes free. */
  watchKey(key: string, claim: string): Promise<unknown>
  /** Publishes a message on a channel. */
  probe(message: string, channel: string): Promise<unknown>
  /** If a subscription has failed permanently, returns the error for the watchers. */
  permanentError?(error: unknown): Error | undefined
  /**
   * Behind some proxies, a subscription succeeds but no message ever arrives. If this option is set, each new
   * subscription is probed at once. If a probe times out and the connection has never received a message, the watchers
   * fail with this error.
   */
  silenceError?(): Error
}

class Channel {
  readonly watchers = new Set<KeyWatcher>()
  /**
   * The number of the channel's current subscription, or 0 if the channel is not subscribed. Subscriptions are numbered
   * in the order in which they succeed, across all channels.
   */
  generation = 0
  isSubscribing = false
  failures = 0
  idleSinceMonoMs = 0
}

export class PushedWatches {
  readonly #options: PushedWatchesOptions
  readonly #watchers = new KeyWatchers((watcher) => this.#ended(watcher))
  readonly #channels = new Map<string, Channel>()
  /**
   * The claims that are queued on the server. Each claim maps to the value that `generation` had when its acquire was
   * sent. If the claim's channel has a higher generation, the channel was subscribed after the acquire was sent. A
   * wake-up may have been missed in between.
   */
  readonly #queued = new BoundedMap<number>(QUEUED_MAX)
  /**
   * Claims whose wake-up arrived before the answer to their acquire. That can happen because wake-ups and answers use
   * different connections.
   */
  readonly #early = new BoundedMap<true>(EARLY_MAX)
  #connection: Promise<PushConnection> | undefined
  #hasReceived = false
  #generations = 0
  #timer: Timer | undefined
  #probe: string | undefined
  #probedMonoMs = 0
  #probes = 0

  constructor(options: PushedWatchesOptions) {
    this.#options = options
  }

  watch(key: string, claim: string, signal: AbortSignal): AsyncIterableIterator<void> {
    const watcher = this.#watchers.add(key, claim, signal)
    if (this.#watchers.all.has(watcher)) this.#listen(watcher)
    return watcher
  }

  /** The number of the latest subscription. Read it before sending an acquire, and pass it to `answered`. */
  get generation(): number {
    return this.#generations
  }

  /** Notes whether an acquire has left its claim in the key's queue. */
  recordAcquire({ key, claim, queue }: AcquireRequest, answer: Granted | Refused, generation: number): void {
    if (queue === undefined) return
    if (answer.is === 'granted') this.markDequeued(claim)
    if (answer.is === 'granted' || answer.because === 'ended') return
    this.#queued.set(claim, generation)
    // Queued claims can have a different channel than other claims. A watch that began before its claim joined the
    // queue must listen on that channel too.
    for (const watcher of this.#watchers.findByClaim(claim)) if (watcher.key === key) this.#listen(watcher)
  }

  /** The claim has left the queue. */
  markDequeued(claim: string): void {
    if (this.#queued.size > 0) this.#queued.delete(claim)
  }

  close(): void {
    this.#timer?.cancel()
    this.#watchers.close()
    this.#channels.clear()
    this.#disconnect()
  }

  #channelOf(key: string, isQueued: boolean): string {
    return this.#options.channelOf?.(key, isQueued) ?? ''
  }

  #listen(watcher: KeyWatcher): void {
    const queuedSince = this.#queued.get(watcher.claim)
    const name = this.#channelOf(watcher.key, queuedSince !== undefined)
    const channel = this.#channels.get(name) ?? new Channel()
    if (channel.watchers.has(watcher)) return
    this.#channels.set(name, channel)
    channel.watchers.add(watcher)
    if (this.#timer === undefined) {
      this.#probedMonoMs = this.#options.clock.monoMs()
      this.#timer = this.#after(TICK_MS, () => this.#tick())
    }
    const wasWoken = this.#early.delete(watcher.claim)
    if (channel.generation === 0) void this.#subscribe(name, channel)
    else if (wasWoken || (queuedSince ?? 0) < channel.generation) this.#catchUp(watcher)
  }

  #ended(watcher: KeyWatcher): void {
    this.#queued.delete(watcher.claim)
    for (const isQueued of [true, false]) {
      const channel = this.#channels.get(this.#channelOf(watcher.key, isQueued))
      if (channel?.watchers.delete(watcher)) channel.idleSinceMonoMs = this.#options.clock.monoMs()
    }
  }

  async #subscribe(name: string, channel: Channel): Promise<void> {
    if (channel.isSubscribing || channel.generation !== 0 || channel.watchers.size === 0) return
    channel.isSubscribing = true
    const connection = this.#connection ?? this.#connect()
    try {
      await (await connection).subscribe?.(name)
      if (connection !== this.#connection) return this.#subscribeLater(name, channel)
      channel.failures = 0
      channel.generation = ++this.#generations
      if (this.#options.silenceError !== undefined) this.#sendProbe()
      for (const watcher of channel.watchers) this.#catchUp(watcher)
    } catch (error) {
      const permanent = this.#options.permanentError?.(error)
      if (permanent === undefined) this.#subscribeLater(name, channel)
      else for (const watcher of channel.watchers) watcher.fail(permanent)
    } finally {
      channel.isSubscribing = false
    }
  }

  #subscribeLater(name: string, channel: Channel): void {
    if (channel.watchers.size === 0) return
    const delayMs = backoffMs(++channel.failures, RETRY, this.#options.random.unit())
    this.#after(delayMs, () => void this.#subscribe(name, channel))
  }

  /**
   * Wakes a watcher that may have missed a message. If the watcher's claim is not queued, this method first asks the
   * server again for a `*key` notification. If that request fails, the watcher is woken anyway, and the waiter's next
   * acquire reports the error.
   */
  #catchUp(watcher: KeyWatcher): void {
    const wake = () => watcher.wake()
    if (this.#queued.has(watcher.claim)) wake()
    else this.#options.watchKey(watcher.key, watcher.claim).then(wake, wake)
  }

  #connect(): Promise<PushConnection> {
    const connection: Promise<PushConnection> = this.#options.open({
      onMessage: (message) => this.#connection === connection && this.#received(message),
      onLost: (reconnected) => this.#connection === connection && this.#lost(reconnected),
    })
    connection.catch(() => this.#connection === connection && this.#disconnect())
    this.#connection = connection
    this.#hasReceived = false
    return connection
  }

  #disconnect(halfOpen = false): void {
    this.#connection?.then((connection) => connection.close(halfOpen)).catch(() => {})
    this.#connection = undefined
    this.#probe = undefined
  }

  #lost(reconnected: boolean, halfOpen = false): void {
    if (!reconnected) this.#disconnect(halfOpen)
    this.#probe = undefined
    this.#early.clear()
    for (const [name, channel] of this.#channels) {
      channel.generation = 0
      if (reconnected || halfOpen) void this.#subscribe(name, channel)
      else this.#subscribeLater(name, channel)
    }
  }

  #received(message: string): void {
    this.#hasReceived = true
    const subject = message.slice(1)
    if (message === this.#probe) this.#probe = undefined
    else if (message.startsWith('*')) for (const watcher of this.#watchers.findByKey(subject)) this.#catchUp(watcher)
    else if (message.startsWith('!')) {
      const watchers = this.#watchers.findByClaim(subject)
      if (watchers.length === 0) this.#early.set(subject, true)
      for (const watcher of watchers) watcher.wake()
    }
  }

  /** Closes idle channels and probes the connection. Runs while any channel is open. */
  #tick(): void {
    const nowMonoMs = this.#options.clock.monoMs()
    for (const [name, channel] of this.#channels) {
      if (channel.watchers.size > 0 || nowMonoMs - channel.idleSinceMonoMs < IDLE_MS) continue
      this.#channels.delete(name)
      this.#connection?.then((connection) => connection.unsubscribe?.(name)).catch(() => {})
    }
    this.#timer = this.#channels.size === 0 ? undefined : this.#after(TICK_MS, () => this.#tick())
    const sinceProbeMs = nowMonoMs - this.#probedMonoMs
    if (this.#channels.size === 0) this.#disconnect()
    else if (this.#probe !== undefined && sinceProbeMs >= PROBE_TIMEOUT_MS) this.#probeTimedOut()
    else if (sinceProbeMs >= PROBE_INTERVAL_MS) this.#sendProbe()
  }

  /** Probes the channels in turn, since they may be on different servers. */
  #sendProbe(): void {
    const subscribed = [...this.#channels].filter(([, { generation }]) => generation !== 0)
    const [name] = subscribed[this.#probes++ % subscribed.length] ?? []
    if (name === undefined) return
    const probe = `?${this.#options.random.claim()}`
    this.#probe = probe
    this.#probedMonoMs = this.#options.clock.monoMs()
    this.#options.probe(probe, name).catch(() => {
      if (this.#probe === probe) this.#probe = undefined // Sending failed, so stop waiting for this probe.
    })
  }

  #probeTimedOut(): void {
    const error = this.#hasReceived ? undefined : this.#options.silenceError?.()
    if (error !== undefined) for (const watcher of this.#watchers.all) watcher.fail(error)
    this.#lost(false, true)
  }

  #after(delayMs: number, run: () => void): Timer {
    const timer = this.#options.clock.setTimer(delayMs, run)
    timer.keepAlive(false)
    return timer
  }
}
