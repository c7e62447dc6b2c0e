// Some Redis-compatible servers have no id in INFO. The quorum must still tell them apart.
import { Redis } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { redisStore } from '../../../../src/stores/redis/index.js'
import { makeAcquireRequest, makeGrant, uniqueName } from '../../redis/harness.js'
import { acquireOrThrow } from '../harness.js'
import { Masters } from '../masters.js'

let masters: Masters
const clients: Redis[] = []
beforeAll(async () => {
  masters = await Masters.start(3)
})
afterAll(async () => {
  for (const client of clients) client.disconnect()
  await masters?.stop()
})

/** Returns a client that removes these fields from the server's responses to INFO. */
function connectHidingInfo(fields: readonly string[], port: number): Redis {
  const client = new Redis(port, '127.0.0.1')
  clients.push(client)

  const call = client.call.bind(client) as (...command: string[]) => Promise<unknown>
  const hiddenLines = new RegExp(`^(${fields.join('|')}):.*\r\n`, 'gm')
  client.call = async (...command: unknown[]) => {
    const answer = await call(...(command as string[]))
    return /^info$/i.test(String(command[0])) ? String(answer).replace(hiddenLines, '') : answer
  }
  return client
}

function createQuorumHidingInfo(fields: readonly string[], indexes: readonly number[], waitAfterLossMs = 0) {
  const stores = indexes.map((index) => redisStore(connectHidingInfo(fields, masters.at(index).port)))
  return quorumStore(stores, { nodeTimeoutMs: 20_000, waitAfterLossMs })
}

describe.each([
  ['master_replid', ['master_replid']],
  ['master_replid and run_id', ['master_replid', 'run_id']],
])('servers whose INFO has no %s', (_, fields) => {
  it('three servers with fields missing from INFO form a quorum that grants, refuses and releases', async () => {
    const holder = createQuorumHidingInfo(fields, [0, 1, 2])
    const rival = createQuorumHidingInfo(fields, [0, 1, 2])
    const key = uniqueName()

    const token = await acquireOrThrow(holder, key, 'a')

    expect(await rival.acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ is: 'held' })
    expect(await holder.release(makeGrant(key, 'a', token))).toEqual({ is: 'released' })
  })
})

it('if INFO has no master_replid, a duplicate server is recognized by its run_id and rejected', async () => {
  const store = createQuorumHidingInfo(['master_replid'], [0, 0, 0])

  await expect(store.acquire(makeAcquireRequest(uniqueName(), 'a'))).rejects.toMatchObject({ code: 'INVALID_ARGUMENT' })
})

it('if INFO has no uptime_in_seconds, waitAfterLossMs fails acquires with an error that names both', async () => {
  const store = createQuorumHidingInfo(['uptime_in_seconds'], [0, 1, 2], 1_000)

  await expect(store.acquire(makeAcquireRequest(uniqueName(), 'a'))).rejects.toMatchObject({
    permanent: true,
    message: expect.stringMatching(/uptime_in_seconds.*waitAfterLossMs/),
  })
})
