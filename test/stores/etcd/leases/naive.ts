// Naive locks on etcd, as negative controls: they must fail the tests that Holdfast passes.

import { LONG_TIMEOUT_MS, postToGateway } from '../../../servers/etcd.js'
import { realSleep } from '../../../servers/waiting.js'

type Answer = {
  succeeded?: boolean
  kvs?: { key: string; value: string; lease?: string; mod_revision: string }[]
}

const ask = (url: string, path: string, body: unknown) => postToGateway(url, path, body) as Promise<Answer>

/** An etcd lease as many make it: the ttl as a whole number, whichever way it is cut. */
export async function naiveLease(url: string, ttlMs: number, timeoutMs?: number): Promise<string> {
  return String((await postToGateway(url, '/v3/lease/grant', { TTL: String(Math.floor(ttlMs / 1_000)) }, timeoutMs)).ID)
}

/** Attaches all keys of a process to one etcd lease, which is kept alive while any key needs it. */
export async function createNaiveSharedLease(url: string, keys: readonly string[], ttlMs: number) {
  const lease = await naiveLease(url, ttlMs, LONG_TIMEOUT_MS)
  for (const key of keys)
    await postToGateway(url, '/v3/kv/put', { key: btoa(key), value: btoa('me'), lease }, LONG_TIMEOUT_MS)
  return {
    renew: () => postToGateway(url, '/v3/lease/keepalive', { ID: lease }),
    /** How many keys are still there. */
    async countRemainingKeys(): Promise<number> {
      let count = 0
      for (const key of keys) count += (await ask(url, '/v3/kv/range', { key: btoa(key) })).kvs?.length ?? 0
      return count
    },
  }
}

/**
 * A typical lock: the host name identifies the holder, every error counts as "held", a renewal overwrites the revision
 * that was read, and a release deletes by prefix.
 */
export function createNaiveLock(url: string, name: string, who: string, ttlMs: number) {
  const key = btoa(`lock/${name}`)
  let actsAsHolder = false
  let lease = ''
  const look = async () => (await ask(url, '/v3/kv/range', { key })).kvs?.[0]
  return {
    get actsAsHolder() {
      return actsAsHolder
    },

    async acquire(): Promise<boolean> {
      try {
        const seen = await look()
        if (seen !== undefined && !who.startsWith(atob(seen.value))) return false
        lease = await naiveLease(url, ttlMs)
        await postToGateway(url, '/v3/kv/put', { key, value: btoa(who), lease })
        actsAsHolder = true
      } catch {
        return false
      }
      return actsAsHolder
    },

    async renew(): Promise<boolean> {
      try {
        const seen = await look()
        const over = { key, target: 'MOD', mod_revision: seen?.mod_revision ?? '0' }
        const write = { compare: [over], success: [{ request_put: { key, value: btoa(who), lease } }] }
        actsAsHolder = (await ask(url, '/v3/kv/txn', write)).succeeded === true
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
  const lease = await naiveLease(url, ttlMs)
  const key = `line/${name}/${lease}`
  const { header } = await postToGateway(url, '/v3/kv/put', { key: btoa(key), value: btoa('me'), lease })
  const revision = Number((header as { revision: string }).revision)
  const line = { key: btoa(`line/${name}/`), range_end: btoa(`line/${name}0`), keys_only: true }
  return {
    /** Waits until it is first in the queue. */
    async waitUntilFirst(): Promise<'in'> {
      for (;;) {
        const { kvs = [] } = await ask(url, '/v3/kv/range', line)
        if (!kvs.some(({ mod_revision }) => Number(mod_revision) < revision)) return 'in'
        await realSleep(20)
      }
    },
    /** Whether its key is there. */
    isQueued: async () => ((await ask(url, '/v3/kv/range', { key: btoa(key) })).kvs ?? []).length > 0,
    leave: () => postToGateway(url, '/v3/kv/deleterange', { key: btoa(key) }),
  }
}
