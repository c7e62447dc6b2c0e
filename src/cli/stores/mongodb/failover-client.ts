// Follows a failover behind one address. With `directConnection=true`, the driver keeps its connections to a former
// primary for ever, and has no public way to drop them. So the command opens a new client, which reaches the new
// primary.
import type { MongoClient } from 'mongodb'
import { singleFlight } from '../../../core/single-flight.js'
import type { MongodbDb } from '../../../stores/mongodb/driver/client.js'
import { isNotPrimary } from '../../../stores/mongodb/driver/failure.js'

/**
 * A replaced client stays open for longer than a store call takes. A call on a closed client would fail permanently.
 */
const CLOSE_DELAY_MS = 60_000

export class FailoverClient {
  readonly #createClient: () => MongoClient
  readonly #openClients = new Set<MongoClient>()
  readonly #switchSingleFlight = singleFlight(() => this.#switchToNewPrimary())
  #current: MongoClient
  #isClosed = false

  /**
   * A failover is detected through `commandFailed` events, so only a client with `monitorCommands` is ever replaced.
   */
  constructor(createClient: () => MongoClient) {
    this.#createClient = createClient
    this.#current = this.#openMonitoredClient()
  }

  get current(): MongoClient {
    return this.#current
  }

  db(): MongodbDb {
    const failoverClient = this
    const db = {
      databaseName: this.#current.db().databaseName,
      get client() {
        return failoverClient.current
      },
      collection: (name: string, options?: object) => this.#current.db().collection(name, options),
      command: (command: object, options: object) => this.#current.db().command(command, options),
    }
    return db
  }

  async close(): Promise<void> {
    this.#isClosed = true
    await Promise.all([...this.#openClients].map((client) => this.#closeClient(client)))
  }

  #openMonitoredClient(): MongoClient {
    const client = this.#createClient()
    this.#openClients.add(client)
    return client.on('commandFailed', ({ failure }) => {
      if (isNotPrimary(failure) && client === this.#current && !this.#isClosed) void this.#switchSingleFlight()
    })
  }

  /** If the address still leads to a secondary, the current client stays, and its next failure tries again. */
  async #switchToNewPrimary(): Promise<void> {
    const [old, candidate] = [this.#current, this.#openMonitoredClient()]
    const hello = await candidate
      .db()
      .command({ hello: 1 })
      .catch(() => undefined)
    if (hello?.isWritablePrimary !== true || this.#isClosed) return await this.#closeClient(candidate)

    this.#current = candidate
    setTimeout(() => void this.#closeClient(old), CLOSE_DELAY_MS).unref()
  }

  async #closeClient(client: MongoClient): Promise<void> {
    this.#openClients.delete(client)
    await client.close().catch(() => {})
  }
}
