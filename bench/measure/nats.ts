// Opens a key-value bucket on a NATS server, through a new connection.
import { type KV, Kvm } from '@nats-io/kv'
import { connect, type NatsConnection } from '@nats-io/transport-node'
import type { NatsServer } from '../../test/servers/nats.js'
import type { Defer } from '../harness/benchmark.js'

export async function natsBucket(
  defer: Defer,
  { url }: NatsServer,
): Promise<{ bucket: KV; connection: NatsConnection }> {
  const connection = await connect({ servers: url })
  defer(() => connection.close())
  return { bucket: await new Kvm(connection).create('leases', { replicas: 1, storage: 'file' }), connection }
}
