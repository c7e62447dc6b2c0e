// A closed Pub/Sub connection must stop reading. If a hung primary resumes as a replica, it ends its subscriptions with
// an unsolicited message, and ioredis 5 turns that message into an uncaught exception.
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import type { Socket } from 'node:net'
import { expect, it } from 'vitest'
import { systemClock } from '../../../../src/core/clock.js'
import { createDriver } from '../../../../src/stores/redis/driver/client.js'
import { isRedis6, RedisServer, redisCli } from '../../../servers/redis.js'
import { getClientKind } from '../clients.js'
import { noop, stopAfterTest } from './recovery.js'

// Redis 6 has no sharded Pub/Sub.
it.skipIf(await isRedis6())(
  'ioredis 5: closing a sharded subscriber destroys its socket within a millisecond, even if the primary hangs',
  async (test) => {
    const server = await stopAfterTest(RedisServer.startSingleNodeCluster(), test)

    // Records each new socket of this process, to get hold of the subscriber's.
    const sockets: Socket[] = []
    const onSocket = (message: unknown) => sockets.push((message as { socket: Socket }).socket)
    subscribe('net.client.socket', onSocket)
    test.onTestFinished(() => void unsubscribe('net.client.socket', onSocket))

    const { client, close } = await getClientKind('ioredis 5').cluster({ ports: [server.port] })
    test.onTestFinished(close)
    const subscriber = createDriver(client).subscriber(true, { onMessage: noop, onUp: noop })
    await subscriber.subscribe('key')

    const pubSubClients = await redisCli(server.port, 'client', 'list', 'type', 'pubsub')
    const [, subscriberPort] = / addr=\S+:(\d+) /.exec(pubSubClients) ?? []
    const subscriberSocket = sockets.find(({ localPort }) => localPort === Number(subscriberPort))
    await server.freeze()
    expect(subscriberSocket?.destroyed).toBe(false)

    subscriber.close()
    await new Promise<void>((resolve) => systemClock.setTimer(1, resolve))

    expect(subscriberSocket?.destroyed).toBe(true)
  },
)
