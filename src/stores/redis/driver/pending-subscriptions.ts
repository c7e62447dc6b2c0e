// When a Pub/Sub connection is replaced, its subscriptions in progress must fail immediately, so that the caller repeats
// them on the new connection. The clients do not ensure that. ioredis leaves them pending if it is closed while it
// reconnects. A node-redis connection closes only after they have settled, so they can succeed or hang on the old one.

export class PendingSubscriptions {
  readonly #rejects = new Set<(error: Error) => void>()

  /** Settles like `subscribing`, unless `rejectAll` is called first. */
  track(subscribing: Promise<unknown>): Promise<unknown> {
    return new Promise((resolve, reject) => {
      this.#rejects.add(reject)
      void subscribing.then(resolve, reject).finally(() => this.#rejects.delete(reject))
    })
  }

  rejectAll(): void {
    for (const reject of this.#rejects) reject(new Error('the connection was replaced'))
    this.#rejects.clear()
  }
}
