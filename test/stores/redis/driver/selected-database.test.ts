// An application can switch the ioredis client that it shares with Holdfast to another database, which has none of the
// leases and records.
import type { Redis } from 'ioredis'
import { describe, expect, it } from 'vitest'
import { redisFence, redisRecords, redisStore } from '../../../../src/stores/redis/index.js'
import { makeBeginRequest } from '../../../idempotency/record-cases.js'
import { redisCli } from '../../../servers/redis.js'
import { getClientKind } from '../clients.js'
import { acquireOrThrow, makeAcquireRequest, makeGrant, RedisFixture, uniqueName } from '../harness.js'

const fixture = RedisFixture.forSuite()

const REFUSAL = {
  outcome: 'none',
  permanent: false,
  message: expect.stringMatching(/database 1 to 2.*redisConnection/),
}

describe.each(['ioredis 6', 'ioredis 5'])('with %s', (kindName) => {
  async function connectToDatabase1(): Promise<Redis> {
    const client = (await fixture.connect(getClientKind(kindName))) as Redis
    await client.select(1)
    return client
  }

  it('a store refuses calls while its client is in another database than at its first call', async () => {
    const client = await connectToDatabase1()
    const store = redisStore(client)
    const key = uniqueName()
    await acquireOrThrow(store, key, 'a')

    await client.select(2)
    await expect(store.acquire(makeAcquireRequest(key, 'b'))).rejects.toMatchObject(REFUSAL)

    await client.select(1)
    expect(await store.acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ is: 'held' })
  })

  it('records refuse a claim that is still waiting for its batch when the client switches', async () => {
    const client = await connectToDatabase1()
    const records = redisRecords(client)
    const key = uniqueName()
    await records.begin(makeBeginRequest({ key, claim: 'a' }))

    // The first claim is sent at once, so the second has to wait.
    const begin = (claim: string) => records.begin(makeBeginRequest({ key, claim }))
    const [, queuedClaim] = await Promise.allSettled([begin('b'), begin('c'), client.select(2)])

    expect(queuedClaim).toMatchObject({ reason: REFUSAL })
  })

  it("a fence follows its client, because it keeps its tokens beside the application's data", async () => {
    const client = await connectToDatabase1()
    const fence = redisFence(client, { birthMark: false })
    const key = uniqueName()
    await fence.set(makeGrant(key, 'a'), key, 'one')

    await client.select(2)
    await fence.set(makeGrant(key, 'a'), key, 'two')

    expect(await redisCli({ port: fixture.port, db: 2 }, 'get', key)).toBe('two')
  })
})
