// Three servers, a bucket with one replica: what the death of each server costs.
import { type KV, Kvm } from '@nats-io/kv'
import { connect, type NatsConnection } from '@nats-io/transport-node'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { natsStore } from '../../../../src/stores/nats/index.js'
import { NatsServer } from '../../../servers/nats.js'
import { waitUntil } from '../../../servers/waiting.js'

const TTL_MS = 3_000
const SOAK = process.env.HOLDFAST_SOAK === '1'

describe('nats, three servers', () => {
  let servers: NatsServer[] = []
  const connections: NatsConnection[] = []
  beforeAll(async () => {
    servers = await NatsServer.startCluster()
  })
  afterAll(async () => {
    for (const connection of connections) await connection.close().catch(() => {})
    await Promise.all(servers.map((server) => server.stop()))
  })

  async function kvm(of: readonly NatsServer[] = servers): Promise<Kvm> {
    const options = { reconnectTimeWait: 100, maxReconnectAttempts: -1 }
    const connection = await connect({ ...options, servers: of.map(({ url }) => url) })
    connections.push(connection)
    return new Kvm(connection)
  }

  /** A bucket, once the cluster has agreed on who keeps it. */
  async function create(name: string, replicas: number): Promise<KV> {
    const all = await kvm()
    return await waitUntil('a bucket', () => all.create(name, { replicas }).catch(() => undefined))
  }

  /** The server that keeps the bucket. */
  async function keeperOf(bucket: KV): Promise<NatsServer> {
    return await waitUntil('a server that keeps the bucket', async () => {
      const status = await bucket.status().catch(() => undefined)
      return servers.find(({ port }) => `n${port}` === status?.streamInfo.cluster?.leader)
    })
  }

  it('when the server of the bucket is killed, nothing is granted, the holder stops in time and no token falls', async () => {
    const keeper = await keeperOf(await create('killed', 1))
    const others = servers.filter((server) => server !== keeper)
    const [holder, waiter] = [await kvm(others), await kvm(others)]
    const client = createLeases({ store: natsStore(await holder.open('killed')), ttlMs: TTL_MS, callTimeoutMs: 300 })
    const store = natsStore(await waiter.open('killed'))
    const ask = { key: 'k', claim: 'other', holder: 'h', ttlMs: TTL_MS }
    const lease = await client.acquire('k')
    expect(await store.acquire(ask)).toMatchObject({ is: 'held', token: lease.token })
    await keeper.kill()
    try {
      await expect(store.acquire(ask, { timeoutMs: 400 })).rejects.toMatchObject({ code: 'STORE_ERROR' })
      await waitUntil('the loss', () => lease.signal.aborted)
      expect(lease.signal.reason).toMatchObject({ reason: 'deadline' })
    } finally {
      await keeper.startProcess()
    }
    const next = await waitUntil('the next grant', async () => {
      const answer = await store.acquire(ask).catch(() => undefined)
      return answer?.is === 'granted' ? answer : undefined
    })
    expect(next.token).toBeGreaterThan(lease.token)
    await client.close({ drainMs: 0 }).catch(() => {})
  })

  it('two that campaign while servers are killed and come back are never leaders at once, nor after a later one', async () => {
    const keeper = await keeperOf(await create('campaign', 1))
    const others = servers.filter((server) => server !== keeper)
    const ended = new AbortController()
    const terms: { token: number; beganMs: number; endedMs: number }[] = []
    /** Leads as long as it is let, again and again. */
    const campaign = async (of: NatsServer[]) => {
      const kv = await (await kvm(of)).open('campaign')
      const client = createLeases({ store: natsStore(kv), ttlMs: TTL_MS, callTimeoutMs: 300 })
      while (!ended.signal.aborted) {
        const lease = await client.acquire('k', { waitMs: 1_000 }).catch(() => undefined)
        if (lease === undefined) continue
        const term = { token: lease.token, beganMs: performance.now(), endedMs: Number.POSITIVE_INFINITY }
        terms.push(term)
        const end = () => {
          term.endedMs = Math.min(term.endedMs, performance.now())
        }
        lease.signal.addEventListener('abort', end)
        const isLong = terms.length % 2 === 0
        await waitUntil('the end of a term', () => {
          const isOver = performance.now() > term.beganMs + (isLong ? 2 * TTL_MS : 200)
          return !lease.held || ended.signal.aborted || isOver
        })
        end()
        await lease.release()
      }
      await client.close({ drainMs: 0 }).catch(() => {})
    }
    const both = [campaign(others), campaign([keeper, ...others])]
    const grown = async (what: string) => {
      const before = terms.length
      await waitUntil(what, () => terms.length > before + 2)
    }
    await grown('terms')
    for (const server of [others[0] as NatsServer, keeper, ...(SOAK ? [keeper] : [])]) {
      await server.kill()
      await server.startProcess()
      await grown('terms after a restart')
    }
    ended.abort()
    await Promise.all(both)
    for (const [i, { token, beganMs }] of terms.entries()) {
      const before = terms[i - 1]
      if (before === undefined) continue
      expect(token).toBeGreaterThan(before.token)
      expect(beganMs).toBeGreaterThanOrEqual(before.endedMs)
    }
  })

  it('the others may die or hang: the lease goes on', async () => {
    const keeper = await keeperOf(await create('stays', 1))
    const [one, two] = servers.filter((server) => server !== keeper)
    const kv = await (await kvm([keeper])).open('stays')
    const client = createLeases({ store: natsStore(kv), ttlMs: 60_000 })
    const lease = await client.acquire('k')
    await one?.kill()
    await two?.freeze()
    try {
      for (let i = 0; i < 3; i++) await lease.renew()
      expect(lease.held).toBe(true)
    } finally {
      two?.thaw()
      await one?.startProcess()
    }
    await lease.release()
    await client.close()
  })
})
