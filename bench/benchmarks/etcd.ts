// Measures acquiring and releasing an uncontended lock in etcd. The baseline uses the same HTTP gateway as Holdfast,
// with one transaction that puts a key on an existing etcd lease and another that deletes it.
import { randomUUID } from 'node:crypto'
import { etcdStore } from 'holdfast/etcd'
import { EtcdServer, postToGateway } from '../../test/servers/etcd.js'
import { type Call, type Defer, MANY, ONE, PEER, type Rates } from '../harness/benchmark.js'
import { acquireSubject, TTL_MS, workerKey } from '../measure/locks.js'
import { requirePeer } from '../peers/load.js'

let server: Promise<EtcdServer> | undefined

async function etcdUrl(): Promise<string> {
  server ??= EtcdServer.start([])
  return (await server).url
}

async function twoTransactions(): Promise<Call> {
  const url = await etcdUrl()
  const lease = String((await postToGateway(url, '/v3/lease/grant', { TTL: '3600' })).ID)
  const sendTransaction = async (body: unknown) => {
    const response = await fetch(`${url}/v3/kv/txn`, { method: 'POST', body: JSON.stringify(body) })
    if (((await response.json()) as { succeeded?: boolean }).succeeded !== true) throw new Error('not applied')
  }
  return async (worker, n) => {
    const key = btoa(workerKey('raw', worker, n))
    const value = btoa(randomUUID())
    await sendTransaction({
      compare: [{ key, target: 'CREATE', result: 'EQUAL', create_revision: '0' }],
      success: [{ request_put: { key, value, lease } }],
    })
    await sendTransaction({
      compare: [{ key, target: 'VALUE', result: 'EQUAL', value }],
      success: [{ request_delete_range: { key } }],
    })
  }
}

async function etcd3(defer: Defer): Promise<Call> {
  const client = new (requirePeer('etcd3').Etcd3)({ hosts: await etcdUrl() })
  defer(() => client.close())
  return async (worker, n) => {
    const lock = client.lock(workerKey('peer', worker, n)).ttl(TTL_MS / 1_000)
    await (await lock.acquire()).release()
  }
}

export default {
  title: 'Acquire and release in etcd, one member',
  seconds: 0.56,
  comparisons: [
    {
      columns: [ONE, MANY],
      baseline: { name: 'two transactions', open: twoTransactions },
      subjects: [
        acquireSubject(async () => etcdStore({ endpoints: [await etcdUrl()] })),
        { name: 'etcd3', ...PEER, open: etcd3 },
      ],
    },
  ],
} satisfies Rates
