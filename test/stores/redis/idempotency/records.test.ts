// Idempotency records in Redis. The tests that all stores share run with each kind of client. The others cover what is
// specific to Redis: the binary format, flushed scripts, maxmemory, TTLs and replicas.
import { Redis } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { redisRecords } from '../../../../src/stores/redis/index.js'
import { expectReadsGoldenRecords, goldenRecords } from '../../../idempotency/golden.js'
import { expectSameAsProtocol } from '../../../idempotency/histories.js'
import { beginOrThrow, makeBeginRequest } from '../../../idempotency/record-cases.js'
import { defineRecordTests } from '../../../idempotency/run-cases.js'
import { RedisCluster, RedisServer, redisCli } from '../../../servers/redis.js'
import { type ConnectedClient, connectRepeatingClient, getClientKind } from '../clients.js'

/** The first 18 bytes of a record are a marker, its state, and the expiries of the run and the record in µs. */
const AGE_RECORDS_SCRIPT = `local prefix, elapsedMs = ARGV[1], ARGV[2]
for _, key in ipairs(redis.call('KEYS', prefix .. '*')) do
  local record = redis.call('GET', key)
  if record then
    local marker, state, expiresUs, keepUs = struct.unpack('>BBdd', record)
    local remainingMs = redis.call('PTTL', key) - elapsedMs
    if remainingMs <= 0 then
      redis.call('DEL', key)
    else
      local header = struct.pack('>BBdd', marker, state, expiresUs - elapsedMs * 1000, keepUs - elapsedMs * 1000)
      redis.call('SET', key, header .. record:sub(19), 'PX', remainingMs)
    end
  end
end`

/** Moves the expiries of the records with this prefix back, as if `elapsedMs` had passed. */
async function ageRecords(servers: RedisServer | RedisCluster, prefix: string, elapsedMs: number): Promise<void> {
  for (const port of servers instanceof RedisCluster ? servers.ports : [servers.port]) {
    await redisCli(port, 'eval', AGE_RECORDS_SCRIPT, '0', prefix, `${elapsedMs}`)
  }
}

/** Runs the tests that all stores share, each under its own prefix. */
function defineSharedTests<Servers extends RedisServer | RedisCluster>(
  name: string,
  start: () => Promise<Servers>,
  connect: (servers: Servers) => Promise<ConnectedClient>,
) {
  describe(name, () => {
    let servers: Servers
    let connected: ConnectedClient
    let caseCount = 0
    beforeAll(async () => {
      servers = await start()
      connected = await connect(servers)
    })
    afterAll(async () => {
      await connected?.close()
      await servers?.stop()
    })

    defineRecordTests(name, () => {
      const prefix = `case ${caseCount++}:`
      const openRecords = () => redisRecords(connected.client, { prefix })
      return {
        records: openRecords(),
        other: openRecords(),
        unitMs: 120_000,
        prunesItself: true,
        passMs: (ms) => ageRecords(servers, prefix, ms),
        close: async () => {},
      }
    })
  })
}

for (const clientName of ['ioredis 6', 'node-redis 6']) {
  defineSharedTests(
    `redis, ${clientName}`,
    () => RedisServer.start(),
    ({ port }) => getClientKind(clientName).standalone(port),
  )
}
defineSharedTests(
  'redis, each command sent twice',
  () => RedisServer.start(),
  ({ port }) => connectRepeatingClient(port),
)
defineSharedTests(
  'redis cluster, ioredis 6',
  () => RedisCluster.start(),
  (cluster) => getClientKind('ioredis 6').cluster(cluster),
)

describe('redis records', () => {
  let server: RedisServer
  let connected: ConnectedClient
  beforeAll(async () => {
    server = await RedisServer.start()
    connected = await getClientKind('ioredis 6').standalone(server.port)
  })
  afterAll(async () => {
    await connected.close()
    await server.stop()
  })

  it('Redis records match the protocol on random histories', async () => {
    const prefix = 'history:'
    const records = redisRecords(connected.client, { prefix })

    await expectSameAsProtocol(records, (_, ms) => ageRecords(server, prefix, ms), 150)
  })

  it('the golden records, in the binary format of version 1, can still be read', async () => {
    const client = new Redis(server.port)
    // Big-endian: marker, state, both expiries, token, attempt, afterUnknown, three length-prefixed strings, result.
    for (const { key, state, fingerprint, claim, holder, token, attempt, afterUnknown, ...rest } of goldenRecords) {
      const header = Buffer.alloc(31)
      header.writeUInt8(0xf2, 0)
      header.writeUInt8(state, 1)
      for (const [i, number] of [rest.expiresUs, rest.keepUs, token].entries()) header.writeDoubleBE(number, 2 + 8 * i)
      header.writeUInt32BE(attempt, 26)
      header.writeUInt8(afterUnknown ? 1 : 0, 30)

      const strings = [claim, fingerprint, holder].flatMap((text) => {
        const length = Buffer.alloc(2)
        length.writeUInt16BE(Buffer.byteLength(text))
        return [length, Buffer.from(text)]
      })
      await client.set(`golden:${key}`, Buffer.concat([header, ...strings, Buffer.from(rest.text ?? '')]))
    }

    await expectReadsGoldenRecords(redisRecords(connected.client, { prefix: 'golden:' }))
    client.disconnect()
  })

  it('a run can be extended and finished after SCRIPT FLUSH', async () => {
    const records = redisRecords(connected.client)
    const request = makeBeginRequest({ key: 'flushed' })
    await beginOrThrow(records, request)

    await redisCli(server.port, 'script', 'flush')
    expect(await records.extend(request, 60_000, 60_000)).toBe('extended')

    await redisCli(server.port, 'script', 'flush')
    expect(await records.finish(request, { is: 'returned', text: '1' }, 60_000)).toBe('recorded')
  })

  it('if a key has a value that Holdfast did not write, begin and inspect fail, and the value is kept', async () => {
    await redisCli(server.port, 'set', 'holdfast-record:foreign', 'mine')
    await redisCli(server.port, 'lpush', 'holdfast-record:list', 'mine')
    const records = redisRecords(connected.client)

    for (const key of ['foreign', 'list']) {
      await expect(records.begin(makeBeginRequest({ key }))).rejects.toMatchObject({
        code: 'STORE_ERROR',
        outcome: 'none',
      })
      await expect(records.inspect(key)).rejects.toMatchObject({ code: 'STORE_ERROR' })
    }

    expect(await redisCli(server.port, 'get', 'holdfast-record:foreign')).toBe('mine')
  })

  it('runs that begin concurrently each keep their own holder, fingerprint and TTL', async () => {
    const records = redisRecords(connected.client)
    // Concurrent calls are batched, and some of these have their holder or their TTL in common.
    const requests = [1, 1, 2, 2, 1, 3].map((ttlHours, i) =>
      makeBeginRequest({
        key: `together ${i}`,
        holder: `holder ${i % 2}`,
        fingerprint: `f${i}`,
        ttlMs: ttlHours * 3_600_000,
      }),
    )

    await Promise.all(requests.map((request) => beginOrThrow(records, request)))

    for (const { key, holder, fingerprint, ttlMs } of requests) {
      const remainingMs = expect.closeTo(ttlMs, -6) // within 500 s, which is enough to tell the hours apart
      expect(await records.inspect(key)).toMatchObject({ holder, fingerprint, remainingMs })
    }
  })

  it('at maxmemory, a stored result is still replayed, and a new key is rejected', async () => {
    const records = redisRecords(connected.client)
    const request = makeBeginRequest({ key: 'before full' })
    await beginOrThrow(records, request)
    await records.finish(request, { is: 'returned', text: '1' }, 60_000)

    await redisCli(server.port, 'config', 'set', 'maxmemory', '1')
    try {
      expect(await records.begin(makeBeginRequest({ key: 'before full' }))).toMatchObject({ is: 'done' })
      await expect(records.begin(makeBeginRequest({ key: 'when full' }))).rejects.toMatchObject({ outcome: 'none' })
    } finally {
      await redisCli(server.port, 'config', 'set', 'maxmemory', '0')
    }
  })

  it("a record's key has a TTL that covers its retention, while it runs and after it has finished", async () => {
    const records = redisRecords(connected.client)
    const request = makeBeginRequest({ key: 'kept', ttlMs: 100_000, retentionMs: 5_000_000 })

    await beginOrThrow(records, request)
    const runningTtlMs = Number(await redisCli(server.port, 'pttl', 'holdfast-record:kept'))
    expect(runningTtlMs).toBeGreaterThan(5_000_000)
    expect(runningTtlMs).toBeLessThanOrEqual(5_100_000) // ttlMs + retentionMs

    await records.finish(request, { is: 'returned', text: '1' }, 9_000_000)
    const finishedTtlMs = Number(await redisCli(server.port, 'pttl', 'holdfast-record:kept'))
    expect(finishedTtlMs).toBeGreaterThan(8_900_000)
  })

  it('if too few replicas confirm a new record, begin fails with an unknown outcome', async () => {
    // The server has no replica.
    const records = redisRecords(connected.client, { replicas: 1, replicasTimeoutMs: 50 })

    await expect(records.begin(makeBeginRequest({ key: 'unconfirmed' }))).rejects.toMatchObject({ outcome: 'unknown' })
  })

  it('after close(), begin fails and says that the records are closed', async () => {
    const records = redisRecords(connected.client)

    await records.close()

    await expect(records.begin(makeBeginRequest())).rejects.toMatchObject({
      outcome: 'none',
      message: expect.stringContaining('these records are closed'),
    })
  })

  it('redisRecords rejects invalid options, and an object that is not a client', () => {
    for (const options of [{ prefix: '' }, { replicas: -1 }, { replicasTimeoutMs: Number.NaN }]) {
      expect(() => redisRecords(connected.client, options)).toThrow(/must/)
    }
    expect(() => redisRecords({} as never)).toThrow(/must be a client/)
  })
})
