// Wakes callers that are waiting for a lease, on databases with publish/subscribe. One connection listens for all
// waiters of this process. Each waiter has a watcher with its key and its claim (the id of its request).
//
// The server keeps a queue of waiting claims for each key, but not every waiter joins it. There are three messages:
// - `!<claim>`: this claim may acquire its key.
// - `*<key>`: the key is free. This message is for waiters that are not in the queue.
// - `?<id>`: a probe, which this class regularly sends to itself to detect a half-open connection.
//
// Messages are lost while a channel is not subscribed, so its watchers are woken after each subscription. Waiters also
// poll, so any other lost message only causes a delay.

import { type Backoff, backoffMs } from '../../../core/backoff.js'
import { BoundedMap } from '../../../core/bounded-map.js'
import type { Clock, Timer } from '../../../core/clock.js'
import type { Random } from '../../../core/random.js'
import type { AcquireRequest, Granted, Refused } from '../../../protocol/contract.js'
import { type KeyWatcher, KeyWatchers } from './key-watchers.js'

/** How long a channel stays open without watchers, so that the next waiter for a busy key need not subscribe. */
const CHANNEL_IDLE_TIMEOUT_MS = 10_000
const MAINTENANCE_INTERVAL_MS = 2_500
const PROBE_INTERVAL_MS = 5_000
const PROBE_TIMEOUT_MS = 2_000
const RESUBSCRIBE_BACKOFF: Backoff = { minMs: 50, maxMs: 2_000 }
const EARLY_WAKE_UPS_MAX = 1_024
const QUEUED_CLAIMS_MAX = 20_000
const NOT_SUBSCRIBED = 0
const CLAIM_MAY_ACQUIRE_PREFIX = '!'
const KEY_IS_FREE_PREFIX = '*'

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
  /** The number of the channel's subscription. Subscriptions are numbered from 1 as they succeed, across channels. */
  generation = NOT_SUBSCRIBED
  isSubscribing = false
  failures = 0
  idleSinceMonoMs = 0
}

export class PushedWatches {
  readonly #options: PushedWatchesOptions
  readonly #watchers = new KeyWatchers((watcher) => this.#onWatcherEnded(watcher))
  readonly #channels = new Map<string, Channel>()
  /**
   * For each claim that is queued on the server, the `generation` at which its acquire was sent. If its channel has a
   * higher one, the channel was subscribed later, and a wake-up may have been missed in between.
   */
  readonly #queuedClaims = new BoundedMap<number>(QUEUED_CLAIMS_MAX)
  /** Claims whose wake-up overtook the reply to their acquire, which arrives on a different connection. */
  readonly #earlyWakeUps = new BoundedMap<true>(EARLY_WAKE_UPS_MAX)
  #connection: Promise<PushConnection> | undefined
  #hasReceivedMessage = false
  #latestGeneration = 0
  #maintenanceTimer: Timer | undefined
  #pendingProbe: string | undefined
  #lastProbeMonoMs = 0
  #probeCount = 0

  constructor(options: PushedWatchesOptions) {
    this.#options = options
  }

  watch(key: string, claim: string, signal: AbortSignal): AsyncIterableIterator<void> {
    const watcher = this.#watchers.add(key, claim, signal)
    if (this.#watchers.all.has(watcher)) this.#joinChannel(watcher)
    return watcher
  }

  /** The number of the latest subscription. Read it before sending an acquire, and pass it to `recordAcquire`. */
  get generation(): number {
    return this.#latestGeneration
  }

  /** Records whether an acquire has left its claim in the key's queue. */
  recordAcquire({ key, claim, queue }: AcquireRequest, outcome: Granted | Refused, generation: number): void {
    if (queue === undefined) return
    if (outcome.is === 'granted') this.markDequeued(claim)
    if (outcome.is === 'granted' || outcome.because === 'ended') return

    this.#queuedClaims.set(claim, generation)
    // Queued claims can have a different channel than other claims. A watch that began before its claim joined the
    // queue must listen on that channel too.
    for (const watcher of this.#watchers.findByClaim(claim)) if (watcher.key === key) this.#joinChannel(watcher)
  }

  markDequeued(claim: string): void {
    if (this.#queuedClaims.size > 0) this.#queuedClaims.delete(claim)
  }

  close(): void {
    this.#maintenanceTimer?.cancel()
    this.#watchers.close()
    this.#channels.clear()
    this.#disconnect()
  }

  #channelName(key: string, isQueued: boolean): string {
    return this.#options.channelOf?.(key, isQueued) ?? ''
  }

  #joinChannel(watcher: KeyWatcher): void {
    const queuedAtGeneration = this.#queuedClaims.get(watcher.claim)
    const name = this.#channelName(watcher.key, queuedAtGeneration !== undefined)
    const channel = this.#channels.get(name) ?? new Channel()
    if (channel.watchers.has(watcher)) return
    this.#channels.set(name, channel)
    channel.watchers.add(watcher)

    if (this.#maintenanceTimer === undefined) {
      this.#lastProbeMonoMs = this.#options.clock.monoMs()
      this.#maintenanceTimer = this.#setBackgroundTimer(MAINTENANCE_INTERVAL_MS, () => this.#runMaintenance())
    }

    const hadEarlyWakeUp = this.#earlyWakeUps.delete(watcher.claim)
    const mayHaveMissedWakeUp = queuedAtGeneration === undefined || queuedAtGeneration < channel.generation
    if (channel.generation === NOT_SUBSCRIBED) void this.#subscribe(name, channel)
    else if (hadEarlyWakeUp || mayHaveMissedWakeUp) this.#catchUp(watcher)
  }

  #onWatcherEnded(watcher: KeyWatcher): void {
    this.#queuedClaims.delete(watcher.claim)
    for (const isQueued of [true, false]) {
      const channel = this.#channels.get(this.#channelName(watcher.key, isQueued))
      if (channel?.watchers.delete(watcher)) channel.idleSinceMonoMs = this.#options.clock.monoMs()
    }
  }

  async #subscribe(name: string, channel: Channel): Promise<void> {
    if (channel.isSubscribing || channel.generation !== NOT_SUBSCRIBED || channel.watchers.size === 0) return
    channel.isSubscribing = true

    const connection = this.#connection ?? this.#connect()
    try {
      await (await connection).subscribe?.(name)
      if (connection !== this.#connection) return this.#subscribeLater(name, channel)

      channel.failures = 0
      channel.generation = ++this.#latestGeneration
      if (this.#options.silenceError !== undefined) this.#sendProbe()
      for (const watcher of channel.watchers) this.#catchUp(watcher)
    } catch (error) {
      const permanentError = this.#options.permanentError?.(error)
      if (permanentError === undefined) this.#subscribeLater(name, channel)
      else for (const watcher of channel.watchers) watcher.fail(permanentError)
    } finally {
      channel.isSubscribing = false
    }
  }

  #subscribeLater(name: string, channel: Channel): void {
    if (channel.watchers.size === 0) return
    const delayMs = backoffMs(++channel.failures, RESUBSCRIBE_BACKOFF, this.#options.random.unit())
    this.#setBackgroundTimer(delayMs, () => void this.#subscribe(name, channel))
  }

  /**
   * Wakes a watcher that may have missed a message. If the watcher's claim is not queued, this method first asks the
   * server again for a `*key` notification. If that request fails, the watcher is woken anyway, and the waiter's next
   * acquire reports the error.
   */
  #catchUp(watcher: KeyWatcher): void {
    const wake = () => watcher.wake()
    if (this.#queuedClaims.has(watcher.claim)) wake()
    else this.#options.watchKey(watcher.key, watcher.claim).then(wake, wake)
  }

  #connect(): Promise<PushConnection> {
    // A connection that has been replaced can still emit events.
    const isCurrent = (): boolean => this.#connection === connection
    const connection: Promise<PushConnection> = this.#options.open({
      onMessage: (message) => isCurrent() && this.#onMessage(message),
      onLost: (reconnected) => isCurrent() && this.#onConnectionLost({ reconnected, halfOpen: false }),
    })
    connection.catch(() => isCurrent() && this.#disconnect())
    this.#connection = connection
    this.#hasReceivedMessage = false
    return connection
  }

  #disconnect(halfOpen = false): void {
    this.#connection?.then((connection) => connection.close(halfOpen)).catch(() => {})
    this.#connection = undefined
    this.#pendingProbe = undefined
  }

  #onConnectionLost({ reconnected, halfOpen }: { reconnected: boolean; halfOpen: boolean }): void {
    if (!reconnected) this.#disconnect(halfOpen)
    this.#pendingProbe = undefined
    this.#earlyWakeUps.clear()

    for (const [name, channel] of this.#channels) {
      channel.generation = NOT_SUBSCRIBED
      if (reconnected || halfOpen) void this.#subscribe(name, channel)
      else this.#subscribeLater(name, channel)
    }
  }

  #onMessage(message: string): void {
    this.#hasReceivedMessage = true
    if (message === this.#pendingProbe) {
      this.#pendingProbe = undefined
    } else if (message.startsWith(KEY_IS_FREE_PREFIX)) {
      const key = message.slice(KEY_IS_FREE_PREFIX.length)
      for (const watcher of this.#watchers.findByKey(key)) this.#catchUp(watcher)
    } else if (message.startsWith(CLAIM_MAY_ACQUIRE_PREFIX)) {
      const claim = message.slice(CLAIM_MAY_ACQUIRE_PREFIX.length)
      const watchers = this.#watchers.findByClaim(claim)
      if (watchers.length === 0) this.#earlyWakeUps.set(claim, true)
      for (const watcher of watchers) watcher.wake()
    }
  }

  #runMaintenance(): void {
    const nowMonoMs = this.#options.clock.monoMs()
    for (const [name, channel] of this.#channels) {
      if (channel.watchers.size > 0 || nowMonoMs - channel.idleSinceMonoMs < CHANNEL_IDLE_TIMEOUT_MS) continue
      this.#channels.delete(name)
      this.#connection?.then((connection) => connection.unsubscribe?.(name)).catch(() => {})
    }

    if (this.#channels.size === 0) {
      this.#maintenanceTimer = undefined
      this.#disconnect()
      return
    }

    this.#maintenanceTimer = this.#setBackgroundTimer(MAINTENANCE_INTERVAL_MS, () => this.#runMaintenance())
    const sinceProbeMs = nowMonoMs - this.#lastProbeMonoMs
    if (this.#pendingProbe !== undefined && sinceProbeMs >= PROBE_TIMEOUT_MS) this.#onProbeTimeout()
    else if (sinceProbeMs >= PROBE_INTERVAL_MS) this.#sendProbe()
  }

  /** Probes the channels in turn, since they may be on different servers. */
  #sendProbe(): void {
    const subscribed = [...this.#channels].filter(([, { generation }]) => generation !== NOT_SUBSCRIBED)
    const [name] = subscribed[this.#probeCount++ % subscribed.length] ?? []
    if (name === undefined) return

    const probe = `?${this.#options.random.claim()}`
    this.#pendingProbe = probe
    this.#lastProbeMonoMs = this.#options.clock.monoMs()
    this.#options.probe(probe, name).catch(() => {
      if (this.#pendingProbe === probe) this.#pendingProbe = undefined
    })
  }

  #onProbeTimeout(): void {
    const error = this.#hasReceivedMessage ? undefined : this.#options.silenceError?.()
    if (error !== undefined) for (const watcher of this.#watchers.all) watcher.fail(error)
    this.#onConnectionLost({ reconnected: false, halfOpen: true })
  }

  #setBackgroundTimer(delayMs: number, run: () => void): Timer {
    const timer = this.#options.clock.setTimer(delayMs, run)
    timer.keepAlive(false)
    return timer
  }
}
