// Follows a failover behind one address. With `directConnection=true`, the driver keeps its connections to a former
// primary for ever, and has no public way to drop them. So the command opens a new client, which reaches the new primary.
import type { MongoClient } from 'mongodb'
import { singleFlight } from '../../../core/single-flight.js'
import type { MongodbDb } from '../../../stores/mongodb/driver/client.js'
import { isNotPrimary } from '../../../stores/mongodb/driver/failure.js'

/** Longer than a call of the store. A call that finds its client closed would fail permanently. */
const RETIRE_MS = 60_000

export class FailoverClient {
  readonly #create: () => MongoClient
  readonly #open = new Set<MongoClient>()
  readonly #replaceOnce = singleFlight(() => this.#replace())
  #current: MongoClient
  #isClosed = false

  /** Only a client with `monitorCommands` is ever replaced. */
  constructor(create: () => MongoClient) {
    this.#create = create
    this.#current = this.#opened()
  }

  get current(): MongoClient {
    return this.#current
  }

  /** The URL's database, through whichever client is current. */
  db(): MongodbDb {
    const following = this
    const db = {
      databaseName: this.#current.db().databaseName,
      get client() {
        return following.current
      },
      collection: (name: string, options?: object) => this.#current.db().collection(name, options),
      command: (command: object, options: object) => this.#current.db().command(command, options),
    }
    return db
  }

  async close(): Promise<void> {
    this.#isClosed = true
    await Promise.all([...this.#open].map((client) => this.#close(client)))
  }

  #opened(): MongoClient {
    const client = this.#create()
    this.#open.add(client)
    return client.on('commandFailed', ({ failure }) => {
      if (isNotPrimary(failure) && client === this.#current && !this.#isClosed) void this.#replaceOnce()
    })
  }

  /** If the address still leads to a secondary, the current client stays, and its next failure tries again. */
  async #replace(): Promise<void> {
    const [old, next] = [this.#current, this.#opened()]
    const hello = await next
      .db()
      .command({ hello: 1 })
      .catch(() => undefined)
    if (hello?.isWritablePrimary !== true || this.#isClosed) return await this.#close(next)
    this.#current = next
    setTimeout(() => void this.#close(old), RETIRE_MS).unref()
  }

  async #close(client: MongoClient): Promise<void> {
    this.#open.delete(client)
    await client.close().catch(() => {})
  }
}
