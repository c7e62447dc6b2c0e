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

/** A client of a server whose INFO lacks these fields. */
function without(fields: readonly string[], port: number): Redis {
  const client = new Redis(port, '127.0.0.1')
  clients.push(client)
  const call = client.call.bind(client) as (...command: string[]) => Promise<unknown>
  const lines = new RegExp(`^(${fields.join('|')}):.*\r\n`, 'gm')
  client.call = async (...command: unknown[]) => {
    const answer = await call(...(command as string[]))
    return /^info$/i.test(String(command[0])) ? String(answer).replace(lines, '') : answer
  }
  return client
}
function quorumWithout(fields: readonly string[], indexes: readonly number[], waitAfterLossMs = 0) {
  const stores = indexes.map((index) => redisStore(without(fields, masters.at(index).port)))
  return quorumStore(stores, { nodeTimeoutMs: 20_000, waitAfterLossMs })
}

describe.each([
  ['master_replid', ['master_replid']],
  ['master_replid and run_id', ['master_replid', 'run_id']],
])('servers whose INFO lacks %s', (_, fields) => {
  it('three such servers grant a lease as a quorum', async () => {
    const [one, two] = [0, 0].map(() => quorumWithout(fields, [0, 1, 2]))
    if (one === undefined || two === undefined) throw new Error('two clients')
    const key = uniqueName()
    const token = await acquireOrThrow(one, key, 'a')
    expect(await two.acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ is: 'held' })
    expect(await one.release(makeGrant(key, 'a', token))).toEqual({ is: 'released' })
  })
})

it('a server that is listed twice is refused by its run_id where INFO lacks master_replid', async () => {
  const store = quorumWithout(['master_replid'], [0, 0, 0])
  await expect(store.acquire(makeAcquireRequest(uniqueName(), 'a'))).rejects.toMatchObject({ code: 'INVALID_ARGUMENT' })
})

it('waitAfterLossMs with servers whose INFO lacks uptime_in_seconds fails with a message that names the field', async () => {
  const store = quorumWithout(['uptime_in_seconds'], [0, 1, 2], 1_000)
  await expect(store.acquire(makeAcquireRequest(uniqueName(), 'a'))).rejects.toMatchObject({
    permanent: true,
    message: expect.stringMatching(/uptime_in_seconds.*waitAfterLossMs/),
  })
})
