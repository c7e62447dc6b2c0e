// A bucket with three replicas: which versions of the server let one client win, and what the store and its
// capabilities make of that.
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
])('on a server that tells version %s a bucket with three replicas is refused: %s', (version, why) => {
  const metadata = version === undefined ? {} : { metadata: { '_nats.ver': version } }
  const config = { storage: 'file', num_replicas: 3, ...metadata }
  const said = whyUnsafe({ bucket: 'three', streamInfo: { config } })
  if (why === undefined) expect(said).toBeUndefined()
  else expect(said).toMatch(why)
})

describe('three servers of the installed version', () => {
  let servers: NatsServer[] = []
  beforeAll(async () => {
    servers = await NatsServer.startCluster()
  })
  afterAll(() => Promise.all(servers.map((server) => server.stop())))

  it('a lease in a bucket with three replicas survives the death of the leader, or the bucket is refused', async () => {
    const options = { reconnectTimeWait: 100, maxReconnectAttempts: -1 }
    const connection = await connect({ ...options, servers: servers.map(({ url }) => url) })
    const kvm = new Kvm(connection)
    const bucket = await waitUntil('a bucket', () => kvm.create('three', { replicas: 3 }).catch(() => undefined))
    const store = natsStore(bucket)
    expect(store.capabilities.holdSurvives).not.toContain('fail-over')
    const held = { key: 'k', claim: 'a', holder: 'a', ttlMs: 60_000 }
    if (isReplicationSafe(connection.info?.version)) {
      const granted = await store.acquire(held)
      expect(granted).toMatchObject({ is: 'granted' })
      expect(store.capabilities.holdSurvives).toContain('fail-over')
      const { streamInfo } = await bucket.status()
      const leader = servers.find(({ port }) => `n${port}` === streamInfo.cluster?.leader)
      await leader?.kill()
      const renewed = await waitUntil('a renewal', () => store.renew([held]).catch(() => undefined))
      expect(renewed).toMatchObject([{ is: 'renewed' }])
      expect(await store.inspect('k')).toMatchObject({ state: 'held', claim: 'a' })
    } else await expect(store.acquire(held)).rejects.toThrow(/has 3 replicas/)
    await connection.close()
  })
})

it('several clients that write over one revision all win on nats-server 2.9, and one wins on versions that the store takes', async () => {
  const isDecided = ({ severalWinners }: { severalWinners: number }) => severalWinners > 0
  const found = await raceOverRevisions({ forMs: 3_000, changesLeader: false, isDecided })
  expect(found.rounds).toBeGreaterThan(0)
  if (isReplicationSafe(found.version)) expect(found).toMatchObject({ severalWinners: 0, lost: 0, forks: 0 })
})
