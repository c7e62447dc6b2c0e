// While Redis is down, a client queues its commands until they time out, and only its `error` events name the cause,
// such as ECONNREFUSED. The CLI owns its clients, so this driver listens to them, and quotes the cause in its errors.
import { messageOf } from '../../../core/causes.js'
import { isGenericConnectError } from '../../../stores/redis/driver/failure.js'
import { lastErrorAdvice, type ReconnectAdvice } from '../../../stores/redis/driver/reconnect-advice.js'
import { type OwnedClient, ReplacingDriver } from '../../../stores/redis/driver/replacing-driver.js'

interface Emitter {
  on(event: 'error' | 'ready', listener: (error?: unknown) => void): unknown
}

export class ExplainingDriver<
  Client extends OwnedClient & { readonly client: object },
> extends ReplacingDriver<Client> {
  #lastError: unknown

  constructor(firstClient: Client, openClient: () => Promise<Client>) {
    super(firstClient, openClient)
    this.#listenToCurrentClient()
    this.onReplaced(() => this.#listenToCurrentClient())
  }

  override get advice(): ReconnectAdvice {
    return this.#lastError === undefined ? super.advice : lastErrorAdvice(messageOf(this.#lastError))
  }

  #listenToCurrentClient(): void {
    const owned = this.current
    const client = owned.client as Emitter
    this.#lastError = undefined
    client.on('ready', () => {
      if (owned === this.current) this.#lastError = undefined
    })
    client.on('error', (error) => {
      const isMostSpecific = this.#lastError === undefined || !isGenericConnectError(error)
      if (owned === this.current && isMostSpecific) this.#lastError = error
    })
  }
}
