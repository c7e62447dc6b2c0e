// The driver of `redisConnection`. The application can neither await its clients nor listen to them. So this driver
// holds commands until a client has connected, and remembers the last error for the messages of timeouts.
import { messageOf } from '../../../core/causes.js'
import { systemClock } from '../../../core/clock.js'
import { ClosedError, StoreError } from '../../../core/errors.js'
import { hidePasswordsInError } from '../../../core/passwords.js'
import { FIRST_RESPONSE_TIMEOUT_MS } from '../../shared/connection-replacer.js'
import type { Command, Subscriber, SubscriberEvents } from './driver.js'
import { isForbidden, isGenericConnectError } from './failure.js'
import { type ManagedClient, manageClient } from './managed-client.js'
import { lastErrorAdvice, type ReconnectAdvice } from './reconnect-advice.js'
import { ReplacingDriver } from './replacing-driver.js'

interface Wait {
  readonly connected: Promise<void>
  end(error?: unknown): void
}

export class ConnectionDriver extends ReplacingDriver<ManagedClient> {
  /** Why no client can connect, if one of them or `create` has given a reason. */
  lastError: unknown
  #hasConnected = false
  /** Set while commands wait for the first connection. */
  #wait: Wait | undefined

  constructor(create: () => unknown) {
    // Clients emit their errors in later turns of the event loop, when `this` exists.
    const open = (): ManagedClient =>
      manageClient(withoutPasswords(create), {
        onError: (error) => this.#onError(error),
        onReady: () => {
          this.lastError = undefined
        },
      })
    super(open(), async () => {
      try {
        return open()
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
    return this.#connect().then(() => super.send(key, command))
  }

  override subscriber(sharded: boolean, events: SubscriberEvents): Subscriber {
    // With Sentinel, node-redis finds the primary through the client for commands.
    if (!this.#hasConnected) this.#connect().catch(() => {})
    return super.subscriber(sharded, events)
  }

  override close(): void {
    super.close()
    this.#wait?.end(this.#closedError())
  }

  /** Resolves when the first client or a replacement has connected. */
  #connect(): Promise<void> {
    if (this.unusable() !== undefined) return Promise.reject(this.#closedError())
    if (this.#wait !== undefined) return this.#wait.connected
    this.#wait = this.#beginWait()
    // A client that gives up is replaced like a silent one, because the wait is watched like a command.
    this.current.connect().then(
      () => this.#onConnected(),
      () => {},
    )
    return this.clients.watch(this.#wait.connected)
  }

  /** The wait has a limit, so that commands do not pile up during an outage. Later commands begin another wait. */
  #beginWait(): Wait {
    let end: Wait['end'] = () => {}
    const connected = new Promise<void>((resolve, reject) => {
      end = (error) => {
        timer.cancel()
        this.#wait = undefined
        if (error === undefined) resolve()
        else reject(error)
      }
    })
    const timer = systemClock.setTimer(FIRST_RESPONSE_TIMEOUT_MS, () => {
      const why = this.advice.lastError ?? 'check that it is reachable'
      end(new StoreError(`no connection to Redis within ${FIRST_RESPONSE_TIMEOUT_MS} ms; ${why}`, { outcome: 'none' }))
    })
    return { connected, end }
  }

  #onConnected(): void {
    this.#hasConnected = true
    this.#wait?.end()
  }

  #onError(error: unknown): void {
    hidePasswordsInError(error)
    if (this.lastError === undefined || !isGenericConnectError(error)) this.lastError = error
    if (isForbidden(error)) this.#wait?.end(error) // Waiting cannot correct a login.
  }

  #closedError(): StoreError {
    const why = String(this.unusable())
    return new StoreError(why, { outcome: 'none', cause: new ClosedError(why) })
  }
}

/** The clients quote an invalid URL in their errors. */
function withoutPasswords(create: () => unknown): unknown {
  try {
    return create()
  } catch (error) {
    hidePasswordsInError(error)
    throw error
  }
}
