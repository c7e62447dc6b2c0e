// Compare-and-set in a replicated bucket is safe only from nats-server 2.11. The store must reject such a bucket on
// older servers, and its leases must survive a failover on newer ones.
import { Kvm } from '@nats-io/kv'
import { connect } from '@nats-io/transport-node'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { isReplicationSafe, whyUnsafe } from '../../../../src/stores/nats/driver/bucket.js'
import { natsStore } from '../../../../src/stores/nats/index.js'
import { NatsServer } from '../../../servers/nats.js'
import { waitUntil } from '../../../servers/waiting.js'
import { raceOverRevisions } from '../leases/revision-race.js'

it.each([
  [undefined, /has 3 replicas.*upgrade all servers to 2\.11/],
  ['2.10.27', /has 3 replicas/],
  ['2.11.0', undefined],
  ['2.15.1', undefined],
  ['3.0.0', undefined],
])('a bucket with three replicas is rejected only before nats-server 2.11: version %s', (version, expectedReason) => {
  const metadata = version === undefined ? {} : { metadata: { '_nats.ver': version } }
  const config = { storage: 'file', num_replicas: 3, ...metadata }

  const reason = whyUnsafe({ bucket: 'three', streamInfo: { config } })

  if (expectedReason === undefined) expect(reason).toBeUndefined()
  else expect(reason).toMatch(expectedReason)
})

describe('three servers of the installed version', () => {
  let servers: NatsServer[] = []
  beforeAll(async () => {
    servers = await NatsServer.startCluster()
  })
  afterAll(() => Promise.all(servers.map((server) => server.stop())))

  it("a lease with three replicas survives when the bucket's leader is killed, or the bucket is rejected", async () => {
    const options = { reconnectTimeWait: 100, maxReconnectAttempts: -1 }
    const connection = await connect({ ...options, servers: servers.map(({ url }) => url) })
    const kvm = new Kvm(connection)
    const bucket = await waitUntil('a bucket', () => kvm.create('three', { replicas: 3 }).catch(() => undefined))
    const store = natsStore(bucket)
    const request = { key: 'k', claim: 'a', holder: 'a', ttlMs: 60_000 }

    // The store assumes one replica until its first call has checked the bucket.
    expect(store.capabilities.holdSurvives).not.toContain('fail-over')

    if (isReplicationSafe(connection.info?.version)) {
      expect(await store.acquire(request)).toMatchObject({ is: 'granted' })
      expect(store.capabilities.holdSurvives).toContain('fail-over')

      const { streamInfo } = await bucket.status()
      const leader = servers.find(({ port }) => `n${port}` === streamInfo.cluster?.leader)
      await leader?.kill()

      const renewal = await waitUntil('a renewal', () => store.renew([request]).catch(() => undefined))
      expect(renewal).toMatchObject([{ is: 'renewed' }])
      expect(await store.inspect('k')).toMatchObject({ state: 'held', claim: 'a' })
    } else await expect(store.acquire(request)).rejects.toThrow(/has 3 replicas/)

    await connection.close()
  })
})

// On nats-server 2.9, several writers can win. The race then stops early, and the test checks only that it ran.
it('on a version that the store accepts, at most one of several concurrent writes to a revision wins', async () => {
  const isDecided = ({ severalWinners }: { severalWinners: number }) => severalWinners > 0

  const result = await raceOverRevisions({ forMs: 3_000, changesLeader: false, isDecided })

  expect(result.rounds).toBeGreaterThan(0)
  if (isReplicationSafe(result.version)) expect(result).toMatchObject({ severalWinners: 0, lost: 0, forks: 0 })
})
