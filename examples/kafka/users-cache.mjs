// An in-memory cache of users, which a Kafka topic of row changes keeps up to date.
import { randomUUID } from 'node:crypto'
import { shutdownOnSignals } from 'holdfast'
import { createCache } from 'holdfast/cache'
import { messagesOf } from './kafka-feed.mjs'

export async function startUsersCache(kafka, findUser) {
  const cache = createCache()
  const users = cache.namespace('users', { load: findUser })

  const consumer = kafka.consumer({ groupId: `cache-${randomUUID()}` })
  await consumer.connect()
  await consumer.subscribe({ topics: ['shop.public.users'] })

  shutdownOnSignals({ workers: [{ close: () => consumer.disconnect() }], close: () => cache.close() })

  const follower = await cache.follow(messagesOf(consumer), { users: (row) => users.invalidate(row.id) })
  follower.done.catch(() => {
    // Holdfast has logged the error. Shut down, so that your supervisor restarts the process.
    process.exitCode = 1
    process.kill(process.pid, 'SIGTERM')
  })

  return { users, follower }
}
