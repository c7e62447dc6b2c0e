// Connects to Redis, Postgres or NATS by URL.
import { Kvm } from '@nats-io/kv'
import { connect } from '@nats-io/transport-node'
import { Redis } from 'ioredis'
import pg from 'pg'
import type { LeaseStore } from '../../../src/index.js'
import { natsStore } from '../../../src/stores/nats/index.js'
import { postgresStore } from '../../../src/stores/postgres/index.js'
import { redisStore } from '../../../src/stores/redis/index.js'

export async function openStore(url: string): Promise<{ store: LeaseStore; disconnect(): unknown }> {
  if (url.startsWith('redis')) {
    const client = new Redis(url)
    return { store: redisStore(client), disconnect: () => client.disconnect() }
  }
  if (url.startsWith('postgres')) {
    const pool = new pg.Pool({ connectionString: url })
    return { store: postgresStore(pool), disconnect: () => pool.end() }
  }
  const connection = await connect({ servers: url })
  return { store: natsStore(await new Kvm(connection).create('leases')), disconnect: () => connection.close() }
}
