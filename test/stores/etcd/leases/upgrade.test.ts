// The keys that commit 8c1611f stored in etcd work with this version.
import { expect, it, onTestFinished } from 'vitest'
import { put, toBase64 } from '../../../../src/stores/etcd/driver/wire.js'
import { etcdFence, etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdServer, postToGateway } from '../../../servers/etcd.js'
import { expectGoldenLeasesUsable, readGoldenSample } from '../../shared/versioned/upgrade.js'

type Entry = { key: string; value: string; created: number; modified: number; expires: boolean }

it('leases, waiters and fences that version 0.1.0 stored in etcd are read back', async () => {
  const { stored, expected } = readGoldenSample<Entry>('etcd')
  const server = await EtcdServer.start()
  onTestFinished(() => server.stop())
  const lease = String((await postToGateway(server.url, '/v3/lease/grant', { TTL: '3600' })).ID)
  // Tokens and queue positions are revisions, so each key is written at its original revisions.
  for (let revision = 2; stored.some(({ modified }) => modified >= revision); revision++) {
    const success = stored
      .filter(({ created, modified }) => created === revision || modified === revision)
      .map(({ key, value, expires }) => put(toBase64(key), value, expires ? lease : undefined))
    await postToGateway(server.url, '/v3/kv/txn', { success })
  }
  const fence = etcdFence({ endpoints: [server.url] })
  const grant = { key: 'held/plain', token: 2, claim: 'claim-plain', holder: 'old' }
  await expect(fence.put({ ...grant, token: 1 }, 'report', 'stale')).rejects.toMatchObject({ admitted: 2 })
  expect(await fence.transaction(grant, { compare: fence.whileHeld(grant) })).toMatchObject({ succeeded: true })
  await expectGoldenLeasesUsable(etcdStore({ endpoints: [server.url] }), expected)
})
