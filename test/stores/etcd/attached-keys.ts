// Counts the keys that are attached to etcd leases.
import { prefixRange } from '../../../src/stores/etcd/leases/names.js'
import { postToGateway } from '../../servers/etcd.js'

/** The number of keys under `prefix` on each etcd lease that has any, largest first. */
export async function countKeysPerEtcdLease(url: string, prefix: string): Promise<number[]> {
  const { kvs = [] } = await postToGateway(url, '/v3/kv/range', { ...prefixRange(prefix), keys_only: true })
  const counts = new Map<string, number>()
  for (const { lease } of kvs as { lease?: string }[]) {
    if (lease !== undefined) counts.set(lease, (counts.get(lease) ?? 0) + 1)
  }
  return [...counts.values()].sort((a, b) => b - a)
}
