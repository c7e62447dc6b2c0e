// The driver behind `redisConnection`. Holdfast creates its clients, so the application can neither wait for them to
// connect nor listen to their errors. This class does both: it holds back commands until the first client has
// connected, and keeps the last error to quote in timeouts. Its base class replaces clients that stop working.
import { messageOf } from '../../../core/causes.js'
import { systemClock } from '../../../core/clock.js'
import { ClosedError, StoreError } from '../../../core/errors.js'
import { callHidingPasswords, hidePasswordsInError } from '../../../core/passwords.js'
import { FIRST_RESPONSE_TIMEOUT_MS } from '../../shared/connection-replacer.js'
import type { Command, Subscriber, SubscriberEvents } from './driver.js'
import { isForbidden, isGenericConnectError } from './failure.js'
import { type ManagedClient, manageClient } from './managed-client.js'
import { lastErrorAdvice, type ReconnectAdvice } from './reconnect-advice.js'
import { ReplacingDriver } from './replacing-driver.js'

interface ConnectWait {
  readonly connected: Promise<void>
  /** Resolves `connected`, or rejects it with `error`. */
  end(error?: unknown): void
}

export class ConnectionDriver extends ReplacingDriver<ManagedClient> {
  /** Why no client can connect, if one of them or `create` has given a reason. */
  lastError: unknown
  #hasConnected = false
  /** Set while commands wait for the first connection. */
  #connectWait: ConnectWait | undefined

  constructor(create: () => unknown) {
    // The callbacks may use `this`, because clients emit their events only after the constructor has returned.
    const openClient = (): ManagedClient =>
      manageClient(callHidingPasswords(create), {
        onError: (error) => this.#onError(error),
        onReady: () => {
          this.lastError = undefined
        },
      })

    super(openClient(), async () => {
      try {
        return openClient()
      } catch (error) {
        this.lastError = new Error(`the function passed to redisConnection failed: ${messageOf(error)}`)
        throw error
      }
    })

    this.onReplaced(() => {
      this.lastError = undefined
      this.#onConnected()
    })
  }

  override get advice(): ReconnectAdvice {
    return this.lastError === undefined ? super.advice : lastErrorAdvice(messageOf(this.lastError))
  }

  override send(key: string | undefined, command: Command): Promise<unknown> {
    if (this.#hasConnected) return super.send(key, command)
    return this.#waitUntilConnected().then(() => super.send(key, command))
  }

  override subscriber(sharded: boolean, events: SubscriberEvents): Subscriber {
    // With Sentinel, node-redis finds the primary through the client for commands.
    if (!this.#hasConnected) this.#waitUntilConnected().catch(() => {})
    return super.subscriber(sharded, events)
  }

  override close(): void {
    super.close()
    this.#connectWait?.end(this.#closedError())
  }

  #waitUntilConnected(): Promise<void> {
    if (this.unusable() !== undefined) return Promise.reject(this.#closedError())
    if (this.#connectWait !== undefined) return this.#connectWait.connected

    this.#connectWait = this.#beginConnectWait()
    // A failure can be ignored: `watch` treats the wait like a command, and replaces the client if it takes too long.
    this.current.connect().then(
      () => this.#onConnected(),
      () => {},
    )
    return this.clients.watch(this.#connectWait.connected)
  }

  /** The wait has a limit, so that commands do not pile up during an outage. Later commands begin another wait. */
  #beginConnectWait(): ConnectWait {
    let end: ConnectWait['end'] = () => {}
    const connected = new Promise<void>((resolve, reject) => {
      end = (error) => {
        timer.cancel()
        this.#connectWait = undefined
        if (error === undefined) resolve()
        else reject(error)
      }
    })

    const timer = systemClock.setTimer(FIRST_RESPONSE_TIMEOUT_MS, () => {
      const advice = this.advice.lastError ?? 'check that it is reachable'
      end(
        new StoreError(`no connection to Redis within ${FIRST_RESPONSE_TIMEOUT_MS} ms; ${advice}`, { outcome: 'none' }),
      )
    })
    return { connected, end }
  }

  #onConnected(): void {
    this.#hasConnected = true
    this.#connectWait?.end()
  }

  #onError(error: unknown): void {
    hidePasswordsInError(error)
    if (this.lastError === undefined || !isGenericConnectError(error)) this.lastError = error
    if (isForbidden(error)) this.#connectWait?.end(error) // Waiting cannot correct a login.
  }

  #closedError(): StoreError {
    const reason = String(this.unusable())
    return new StoreError(reason, { outcome: 'none', cause: new ClosedError(reason) })
  }
}
