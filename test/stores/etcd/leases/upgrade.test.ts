// This version can use the keys that version 0.1.0 (commit 8c1611f) stored in etcd. The test restores a golden sample.
import { expect, it, onTestFinished } from 'vitest'
import { put, toBase64 } from '../../../../src/stores/etcd/driver/wire.js'
import { etcdFence, etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdServer, postToGateway } from '../../../servers/etcd.js'
import { expectGoldenLeasesUsable, readGoldenSample } from '../../shared/versioned/upgrade.js'

/** `created` and `modified` are revisions. A key with `expires` was attached to an etcd lease. */
type StoredKey = { key: string; value: string; created: number; modified: number; expires: boolean }

it('leases, waiters and fences that version 0.1.0 stored in etcd are still usable', async () => {
  const { stored, expected } = readGoldenSample<StoredKey>('etcd')
  const server = await EtcdServer.start()
  onTestFinished(() => server.stop())
  const etcdLeaseId = String((await postToGateway(server.url, '/v3/lease/grant', { TTL: '3600' })).ID)

  // Tokens and queue positions are revisions, so each key is written at its original revisions. A new etcd is at
  // revision 1, and each transaction adds one.
  for (let revision = 2; stored.some(({ modified }) => modified >= revision); revision++) {
    const success = stored
      .filter(({ created, modified }) => created === revision || modified === revision)
      .map(({ key, value, expires }) => put(toBase64(key), value, expires ? etcdLeaseId : undefined))
    await postToGateway(server.url, '/v3/kv/txn', { success })
  }

  const fence = etcdFence({ endpoints: [server.url] })
  const grant = { key: 'held/plain', token: 2, claim: 'claim-plain', holder: 'old' }
  await expect(fence.put({ ...grant, token: 1 }, 'report', 'stale')).rejects.toMatchObject({ admitted: 2 })
  expect(await fence.transaction(grant, { compare: fence.whileHeld(grant) })).toMatchObject({ succeeded: true })

  await expectGoldenLeasesUsable(etcdStore({ endpoints: [server.url] }), expected)
})
