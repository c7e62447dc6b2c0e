// Records in Redis under all cases, with each kind of client; and what only Redis can do to them.
import { Redis } from 'ioredis'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { redisRecords } from '../../../../src/stores/redis/index.js'
import { expectReadsGoldenRecords, goldenRecords } from '../../../idempotency/golden.js'
import { expectSameAsProtocol } from '../../../idempotency/histories.js'
import { beginOrThrow, makeBeginRequest } from '../../../idempotency/record-cases.js'
import { defineRecordTests } from '../../../idempotency/run-cases.js'
import { RedisCluster, RedisServer, redisCli } from '../../../servers/redis.js'
import { type ConnectedClient, connectRepeatingClient, getClientKind } from '../clients.js'

/** A record begins with a marker, its state, and the expiries of the run and the record in µs. */
const AGE = `for _, key in ipairs(redis.call('KEYS', ARGV[1] .. '*')) do
  local v = redis.call('GET', key)
  if v then
    local mark, state, expires, keep = struct.unpack('>BBdd', v)
    local left = redis.call('PTTL', key) - ARGV[2]
    if left <= 0 then redis.call('DEL', key)
    else redis.call('SET', key, struct.pack('>BBdd', mark, state, expires - ARGV[2] * 1000, keep - ARGV[2] * 1000) .. v:sub(19), 'PX', left)
    end
  end
end`

/** Moves the expiries of the records with this prefix back, as if this time had passed. */
async function age(servers: RedisServer | RedisCluster, prefix: string, ms: number): Promise<void> {
  for (const port of servers instanceof RedisCluster ? servers.ports : [servers.port]) {
    await redisCli(port, 'eval', AGE, '0', prefix, `${ms}`)
  }
}

function withCases<Servers extends RedisServer | RedisCluster>(
  name: string,
  start: () => Promise<Servers>,
  connect: (servers: Servers) => Promise<ConnectedClient>,
) {
  describe(name, () => {
    let servers: Servers
    let connected: ConnectedClient
    let cases = 0
    beforeAll(async () => {
      servers = await start()
      connected = await connect(servers)
    })
    afterAll(async () => {
      await connected?.close()
      await servers?.stop()
    })
    defineRecordTests(name, () => {
      const prefix = `case ${cases++}:`
      const open = () => redisRecords(connected.client, { prefix })
      return {
        records: open(),
        other: open(),
        unitMs: 120_000,
        prunesItself: true,
        passMs: (ms) => age(servers, prefix, ms),
        close: async () => {},
      }
    })
  })
}

for (const kind of ['ioredis 6', 'node-redis 6']) {
  withCases(
    `redis, ${kind}`,
    () => RedisServer.start(),
    ({ port }) => getClientKind(kind).standalone(port),
  )
}
withCases(
  'redis, each command sent twice',
  () => RedisServer.start(),
  ({ port }) => connectRepeatingClient(port),
)
withCases(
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
    await expectSameAsProtocol(redisRecords(connected.client, { prefix }), (_, ms) => age(server, prefix, ms), 150)
  })

  it('read what version 1 wrote (golden)', async () => {
    const client = new Redis(server.port)
    /**
     * Big-endian: marker, state, both expiries, token, attempt, afterUnknown, three length-prefixed strings, result.
     */
    for (const { key, state, fingerprint, claim, holder, token, attempt, afterUnknown, ...rest } of goldenRecords) {
      const head = Buffer.alloc(31)
      head.writeUInt8(0xf2, 0)
      head.writeUInt8(state, 1)
      for (const [i, number] of [rest.expiresUs, rest.keepUs, token].entries()) head.writeDoubleBE(number, 2 + 8 * i)
      head.writeUInt32BE(attempt, 26)
      head.writeUInt8(afterUnknown ? 1 : 0, 30)
      const texts = [claim, fingerprint, holder].flatMap((one) => {
        const length = Buffer.alloc(2)
        length.writeUInt16BE(Buffer.byteLength(one))
        return [length, Buffer.from(one)]
      })
      await client.set(`golden:${key}`, Buffer.concat([head, ...texts, Buffer.from(rest.text ?? '')]))
    }
    await expectReadsGoldenRecords(redisRecords(connected.client, { prefix: 'golden:' }))
    client.disconnect()
  })

  it('go on when the server has lost its scripts', async () => {
    const records = redisRecords(connected.client)
    const request = makeBeginRequest({ key: 'flushed' })
    await beginOrThrow(records, request)
    await redisCli(server.port, 'script', 'flush')
    expect(await records.extend(request, 60_000, 60_000)).toBe('extended')
    await redisCli(server.port, 'script', 'flush')
    expect(await records.finish(request, { is: 'returned', text: '1' }, 60_000)).toBe('recorded')
  })

  it('leave a value alone that another client wrote', async () => {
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

  it('keep the holder and the times of each claim when the claims are concurrent', async () => {
    const records = redisRecords(connected.client)
    const requests = [1, 1, 2, 2, 1, 3].map((hours, i) =>
      makeBeginRequest({
        key: `together ${i}`,
        holder: `holder ${i % 2}`,
        fingerprint: `f${i}`,
        ttlMs: hours * 3_600_000,
      }),
    )
    await Promise.all(requests.map((request) => beginOrThrow(records, request)))
    for (const { key, holder, fingerprint, ttlMs } of requests) {
      const remainingMs = expect.closeTo(ttlMs, -6)
      expect(await records.inspect(key)).toMatchObject({ holder, fingerprint, remainingMs })
    }
  })

  it('replay a result when the server has no free memory, and refuse a new key', async () => {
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

  it('go by themselves when their retention is over, and not before', async () => {
    const records = redisRecords(connected.client)
    const request = makeBeginRequest({ key: 'kept', ttlMs: 100_000, retentionMs: 5_000_000 })
    await beginOrThrow(records, request)
    const running = Number(await redisCli(server.port, 'pttl', 'holdfast-record:kept'))
    expect(running).toBeGreaterThan(5_000_000)
    expect(running).toBeLessThanOrEqual(5_100_000)
    await records.finish(request, { is: 'returned', text: '1' }, 9_000_000)
    expect(Number(await redisCli(server.port, 'pttl', 'holdfast-record:kept'))).toBeGreaterThan(8_900_000)
  })

  it('say when too few replicas have confirmed', async () => {
    const records = redisRecords(connected.client, { replicas: 1, replicasTimeoutMs: 50 })
    await expect(records.begin(makeBeginRequest({ key: 'unconfirmed' }))).rejects.toMatchObject({ outcome: 'unknown' })
  })

  it('refuse calls after close', async () => {
    const records = redisRecords(connected.client)
    await records.close()
    await expect(records.begin(makeBeginRequest())).rejects.toMatchObject({
      outcome: 'none',
      message: expect.stringContaining('these records are closed'),
    })
  })

  it('refuse options that are invalid', () => {
    for (const options of [{ prefix: '' }, { replicas: -1 }, { replicasTimeoutMs: Number.NaN }]) {
      expect(() => redisRecords(connected.client, options)).toThrow(/must/)
    }
    expect(() => redisRecords({} as never)).toThrow(/must be a client/)
  })
})
