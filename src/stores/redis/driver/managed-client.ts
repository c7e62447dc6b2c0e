// With `redisConnection(create)`, Holdfast owns the clients that `create` returns. ioredis and node-redis connect,
// close and report errors differently, so this file gives them one lifecycle. It never changes a client's options.
import { InvalidArgumentError } from '../../../core/errors.js'
import { createDriver } from './client.js'
import { type ClosableConnection, destroyAfterConnecting } from './node-redis-close.js'
import type { OwnedClient } from './replacing-driver.js'

export interface ManagedClient extends OwnedClient {
  readonly client: object
  connect(): Promise<unknown>
}

interface ClientEvents {
  onError(error: unknown): void
  /** The client has connected, for the first time or again. */
  onReady(): void
}

interface Emitter {
  on(event: string, listener: (value: never) => void): unknown
}

interface Ioredis extends Emitter {
  readonly status: string
  connect(): Promise<unknown>
  disconnect(): void
  flushQueue?(error: Error): void
}

type NodeRedis = Emitter & ClosableConnection & { readonly isOpen: boolean; connect(): Promise<unknown> }

type Lifecycle = Pick<ManagedClient, 'connect' | 'close'>

const isIoredis = (client: Ioredis | NodeRedis): client is Ioredis => 'status' in client

const managedClients = new WeakSet<object>()

/** Takes over a new client. `events` are called until it is closed. */
export function manageClient(created: unknown, events: ClientEvents): ManagedClient {
  if (created instanceof Promise) {
    throw new InvalidArgumentError('create', created, 'must return the client, not a promise: do not call connect()')
  }

  const driver = createDriver(created)
  const client = created as Ioredis | NodeRedis
  // ioredis begins to connect in its constructor, unless `lazyConnect` keeps it at 'wait'.
  const isNew = isIoredis(client) ? client.status === 'wait' || client.status === 'connecting' : !client.isOpen
  if (!isNew || managedClients.has(client)) {
    const expected = 'must return a new client at each call, as () => new Redis(url) or () => createClient({ url }) do'
    throw new InvalidArgumentError('create', client, `${expected}, but this client is already in use`)
  }
  managedClients.add(client)

  let isClosed = false
  const onError = (error: unknown): void => {
    if (!isClosed) events.onError(error)
  }
  const onReady = (): void => {
    if (!isClosed) events.onReady()
  }
  // With Sentinel or a Cluster, only the error events of individual servers say why a connection has failed.
  for (const event of ['error', 'node error', 'sentinelError', 'node-error']) client.on(event, onError)
  client.on('ready', onReady)

  const { connect, close } = isIoredis(client)
    ? ioredisLifecycle(client)
    : nodeRedisLifecycle(client, { onError, onReady })
  return {
    client,
    driver,
    connect,
    close() {
      isClosed = true
      close()
    },
  }
}

function ioredisLifecycle(client: Ioredis): Lifecycle {
  const closedError = (): Error => new Error('Connection is closed.')
  const connected = new Promise((resolve, reject) => {
    client.on('ready', resolve)
    client.on('end', () => reject(closedError()))
  })
  connected.catch(() => {})

  // If the server rejects SELECT, ioredis only emits the error, and carries on in database 0.
  client.on('error', ({ command }: { command?: { name: string } }) => {
    if (command?.name === 'select') client.disconnect()
  })

  return {
    connect() {
      if (client.status === 'wait') client.connect().catch(() => {}) // The client retries, and emits its errors.
      return connected
    },
    close() {
      const wasReconnecting = client.status === 'reconnecting'
      client.disconnect()
      // Private API of ioredis: flushQueue, because older releases leave the queued commands pending forever.
      if (wasReconnecting) client.flushQueue?.(closedError())
    },
  }
}

function nodeRedisLifecycle(client: NodeRedis, { onError, onReady }: ClientEvents): Lifecycle {
  let connected: Promise<unknown> | undefined
  return {
    connect() {
      if (connected === undefined) {
        connected = client.connect()
        connected.then(onReady, onError)
      }
      return connected
    },
    close() {
      if (connected !== undefined) destroyAfterConnecting([connected], client)
    },
  }
}
