// Two copies of the package in one process, as under Jest or in a bundle: the client is of the sources, and each store is
// of the CommonJS build.
import { mkdtempSync, rmSync } from 'node:fs'
import { createRequire } from 'node:module'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Kvm } from '@nats-io/kv'
import { connect } from '@nats-io/transport-node'
import { DatabaseSync as Database } from '@photostructure/sqlite'
import { Redis } from 'ioredis'
import pg from 'pg'
import { expect, it, onTestFinished } from 'vitest'
import * as idempotency from '../../../src/idempotency/index.js'
import * as holdfast from '../../../src/index.js'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { EtcdServer } from '../../servers/etcd.js'
import { KubernetesServer } from '../../servers/kubernetes.js'
import { MysqlServer } from '../../servers/mysql.js'
import { NatsServer } from '../../servers/nats.js'
import { PostgresServer } from '../../servers/postgres.js'
import { RedisServer } from '../../servers/redis.js'
import { mountServiceAccount } from '../kubernetes/harness.js'

const other = (folder: string) => createRequire(import.meta.url)(`../../../dist/commonjs/${folder}/index.js`)

function closing<T>(thing: T, close: (thing: T) => unknown): T {
  onTestFinished(async () => void (await close(thing)))
  return thing
}
const started = async <T extends { stop(): unknown }>(starting: Promise<T>) =>
  closing(await starting, (it) => it.stop())

/** Each returns the arguments of its store. */
const STORES: Record<string, () => Promise<unknown[]>> = {
  memory: async () => [],
  quorum: async () => [[memoryStore(), other('stores/memory').memoryStore(), memoryStore()]],
  async sqlite() {
    const folder = closing(mkdtempSync(join(tmpdir(), 'holdfast-copies-')), (it) => rmSync(it, { recursive: true }))
    return [{ path: join(folder, 'leases.db'), Database }]
  },
  async redis() {
    const { port } = await started(RedisServer.start())
    return [closing(new Redis(port, '127.0.0.1'), (it) => it.disconnect())]
  },
  async postgres() {
    const { url } = await started(PostgresServer.start())
    return [closing(new pg.Pool({ connectionString: url }), (it) => it.end())]
  },
  mysql: async () => [closing((await started(MysqlServer.start())).pool(), (it) => it.end())],
  etcd: async () => [{ endpoints: [(await started(EtcdServer.start())).url] }],
  async nats() {
    const { url } = await started(NatsServer.start())
    return [await new Kvm(closing(await connect({ servers: url }), (it) => it.close())).create('leases')]
  },
  async kubernetes() {
    const server = await started(KubernetesServer.start())
    const namespace = await server.namespace()
    return [closing(mountServiceAccount(server, namespace), (it) => it.remove()).api, { namespace: namespace.name }]
  },
}

it.each(Object.entries(STORES))(
  'clients of both copies exclude each other on the %s store of one',
  async (name, open) => {
    const store = other(`stores/${name}`)[`${name}Store`](...(await open()))
    const ours = closing(holdfast.createLeases({ store }), (it) => it.close())
    const theirs: holdfast.Leases = other('.').createLeases({ store, closeStore: false })
    closing(theirs, (it) => it.close())

    const first = await ours.acquire('report', { waitMs: 60_000 })
    await expect(theirs.acquire('report', { waitMs: 0 })).rejects.toBeInstanceOf(holdfast.LeaseHeldError)
    const waiting = theirs.acquire('report', { waitMs: 60_000 })
    await first.release()
    const second = await waiting
    expect(second.token).toBeGreaterThan(first.token)
    await expect(ours.acquire('report', { waitMs: 0 })).rejects.toBeInstanceOf(other('.').LeaseHeldError)
    await second.release()
  },
)

it('the errors of one copy are instances of the classes of the other, and of no other class', async () => {
  expect(other('.').StoreError).not.toBe(holdfast.StoreError)
  const stale = new (other('.').StaleTokenError)('prices', 1)
  expect(stale).toBeInstanceOf(holdfast.StaleTokenError)
  expect(stale).toBeInstanceOf(holdfast.HoldfastError)
  expect(stale).not.toBeInstanceOf(holdfast.StoreError)

  const records = other('stores/memory').memoryRecords()
  await idempotency.once(records, { key: 'order', fingerprint: 'a' }, () => 1)
  const reused = other('idempotency').once(records, { key: 'order', fingerprint: 'b' }, () => 2)
  await expect(reused).rejects.toBeInstanceOf(idempotency.KeyReusedError)
})
