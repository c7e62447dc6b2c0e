// `holdfast/nats`: leases in a key-value bucket of NATS JetStream.
export type { NatsEntry, NatsIterator, NatsKv, NatsStatus } from './driver/client.js'
export { type NatsStore, type NatsStoreOptions, natsCapabilities, natsStore } from './leases/store.js'
