// Naive locks on etcd, as negative controls: they must fail the tests that Holdfast passes.

import { LONG_TIMEOUT_MS, postToGateway } from '../../../servers/etcd.js'
import { realSleep } from '../../../servers/waiting.js'

type GatewayResponse = {
  succeeded?: boolean
  kvs?: { key: string; value: string; lease?: string; mod_revision: string }[]
}

const post = (url: string, path: string, body: unknown) => postToGateway(url, path, body) as Promise<GatewayResponse>

/** Creates an etcd lease and returns its id. Like many libraries, it rounds the TTL down to whole seconds. */
async function createNaiveEtcdLease(url: string, ttlMs: number, timeoutMs?: number): Promise<string> {
  return String((await postToGateway(url, '/v3/lease/grant', { TTL: String(Math.floor(ttlMs / 1_000)) }, timeoutMs)).ID)
}

/** Attaches all keys of a process to one etcd lease, which is kept alive while any key needs it. */
export async function createNaiveSharedLease(url: string, keys: readonly string[], ttlMs: number) {
  const lease = await createNaiveEtcdLease(url, ttlMs, LONG_TIMEOUT_MS)
  for (const key of keys)
    await postToGateway(url, '/v3/kv/put', { key: btoa(key), value: btoa('me'), lease }, LONG_TIMEOUT_MS)

  return {
    renew: () => postToGateway(url, '/v3/lease/keepalive', { ID: lease }),
    async countRemainingKeys(): Promise<number> {
      let count = 0
      for (const key of keys) count += (await post(url, '/v3/kv/range', { key: btoa(key) })).kvs?.length ?? 0
      return count
    },
  }
}

/**
 * A lock with typical bugs:
 * - It identifies the holder by host name, and even accepts a prefix of that name.
 * - It reports every error as "held".
 * - A renewal is a compare-and-swap on the revision that it has just read.
 * - A release deletes by prefix.
 */
export function createNaiveLock(url: string, name: string, holder: string, ttlMs: number) {
  const key = btoa(`lock/${name}`)
  let actsAsHolder = false
  let lease = ''
  const readKey = async () => (await post(url, '/v3/kv/range', { key })).kvs?.[0]

  return {
    get actsAsHolder() {
      return actsAsHolder
    },

    async acquire(): Promise<boolean> {
      try {
        const stored = await readKey()
        if (stored !== undefined && !holder.startsWith(atob(stored.value))) return false
        lease = await createNaiveEtcdLease(url, ttlMs)
        await postToGateway(url, '/v3/kv/put', { key, value: btoa(holder), lease })
        actsAsHolder = true
      } catch {
        return false
      }
      return actsAsHolder
    },

    async renew(): Promise<boolean> {
      try {
        const stored = await readKey()
        const isUnchanged = { key, target: 'MOD', mod_revision: stored?.mod_revision ?? '0' }
        const write = { compare: [isUnchanged], success: [{ request_put: { key, value: btoa(holder), lease } }] }
        actsAsHolder = (await post(url, '/v3/kv/txn', write)).succeeded === true
      } catch {
        actsAsHolder = false
      }
      return actsAsHolder
    },

    async release(): Promise<void> {
      actsAsHolder = false
      await postToGateway(url, '/v3/kv/deleterange', { key, range_end: btoa(`lock/${name}\xff`) })
    },
  }
}

/**
 * Queues like the lock of etcd 3.4.3: its etcd lease is not kept alive during the wait, and it acquires without
 * checking that its own key still exists. Resolves once it is queued.
 */
export async function enqueueNaiveWaiter(url: string, name: string, ttlMs: number) {
  const lease = await createNaiveEtcdLease(url, ttlMs)
  const key = `line/${name}/${lease}`
  const { header } = await postToGateway(url, '/v3/kv/put', { key: btoa(key), value: btoa('me'), lease })
  const revision = Number((header as { revision: string }).revision)
  const queueRange = { key: btoa(`line/${name}/`), range_end: btoa(`line/${name}0`), keys_only: true }

  return {
    /** Resolves when no older entry is left. The waiter then considers itself the holder. */
    async waitUntilFirst(): Promise<'acquired'> {
      for (;;) {
        const { kvs = [] } = await post(url, '/v3/kv/range', queueRange)
        if (!kvs.some(({ mod_revision }) => Number(mod_revision) < revision)) return 'acquired'
        await realSleep(20)
      }
    },
    isQueued: async () => ((await post(url, '/v3/kv/range', { key: btoa(key) })).kvs ?? []).length > 0,
    leave: () => postToGateway(url, '/v3/kv/deleterange', { key: btoa(key) }),
  }
}
