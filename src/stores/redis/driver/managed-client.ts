// Holdfast owns the clients of `redisConnection` and of the CLI. ioredis and node-redis connect, close and report errors
// differently, so this file gives them one lifecycle. It never changes a client's options.
import { InvalidArgumentError } from '../../../core/errors.js'
import { createDriver } from './client.js'
import { type ClosableConnection, destroyAfterConnecting } from './node-redis-close.js'
import type { OwnedClient } from './replacing-driver.js'

export interface ManagedClient extends OwnedClient {
  readonly client: object
  connect(): Promise<unknown>
  /** Starts again after `connect` has rejected. Missing for ioredis, whose options decide whether it gives up. */
  connectAgain?(): Promise<unknown>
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

type Lifecycle = Pick<ManagedClient, 'connect' | 'connectAgain' | 'close'>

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

  const lifecycle = isIoredis(client)
    ? ioredisLifecycle(client, onError)
    : nodeRedisLifecycle(client, { onError, onReady })
  return {
    ...lifecycle,
    client,
    driver,
    close() {
      isClosed = true
      lifecycle.close()
    },
  }
}

function ioredisLifecycle(client: Ioredis, onError: ClientEvents['onError']): Lifecycle {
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
      if (client.status === 'wait') client.connect().catch(onError) // The client retries by itself.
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
  const startConnecting = (): Promise<unknown> => {
    connected = client.connect()
    connected.then(onReady, onError)
    return connected
  }
  return {
    connect: () => connected ?? startConnecting(),
    connectAgain: startConnecting,
    close() {
      if (connected !== undefined) destroyAfterConnecting([connected], client)
    },
  }
}
