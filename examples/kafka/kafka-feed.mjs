// Turns a KafkaJS consumer into a feed for `cache.follow`. KafkaJS commits a batch's offsets when its callback returns,
// so the callback waits until the cache has applied the batch's invalidations.
import { EventEmitter, on } from 'node:events'

export async function* messagesOf(consumer, { clearOnJoin = true } = {}) {
  const feed = new EventEmitter()
  const batches = on(feed, 'batch')
  const apply = (messages) => new Promise((resolve) => feed.emit('batch', messages, resolve))

  // KafkaJS reports a fatal error as an event, instead of throwing it.
  consumer.on(consumer.events.CRASH, ({ payload }) => {
    if (!payload.restart) feed.emit('error', payload.error)
  })

  // The consumer picks its starting offsets after it has joined, so wait for its first fetch.
  let mustClear = false
  consumer.on(consumer.events.GROUP_JOIN, () => {
    mustClear = clearOnJoin
  })
  consumer.on(consumer.events.FETCH, () => {
    if (mustClear) apply({ table: 'users', row: null }) // name one of your handlers' tables
    mustClear = false
  })

  await consumer.run({ eachBatch: ({ batch }) => apply(batch.messages.map((message) => message.value)) })
  for await (const [messages, resolve] of batches) {
    yield messages
    resolve()
  }
}
