// The errors of a server that is temporarily unable to serve, with every client. Each becomes a StoreError that says
// what to do and that nothing was applied, and never a LeaseHeldError.
import { rmSync } from 'node:fs'
import { afterEach, describe, expect, it } from 'vitest'
import { LeaseHeldError, StoreError } from '../../../../src/core/errors.js'
import { createLeases } from '../../../../src/index.js'
import type { LeaseStore } from '../../../../src/protocol/contract.js'
import { toStoreError } from '../../../../src/stores/redis/driver/failure.js'
import { redisStore } from '../../../../src/stores/redis/index.js'
import { isRedis6, RedisServer, redisCli } from '../../../servers/redis.js'
import { waitUntil } from '../../../servers/waiting.js'
import { type ClientKind, clientKinds } from '../clients.js'
import { acquireOrThrow, makeAcquireRequest, makeGrant } from '../harness.js'

/**
 * With a delay of 10,000 µs for each key, a thousand keys take about ten seconds to load. A loading server responds
 * only after each 2 MB of its dump, which is 64 uncompressed keys of 32 KB.
 */
const SLOW_LOADING_ARGS = ['--dbfilename', 'dump.rdb', '--key-load-delay', '10000', '--rdbcompression', 'no']

const onRedis6 = await isRedis6()

const cleanups: (() => unknown)[] = []
afterEach(async () => {
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup()
})

async function startServer(...args: string[]): Promise<RedisServer> {
  const server = await RedisServer.start(...args)
  cleanups.push(() => server.stop())
  return server
}

async function connectStore({ port }: RedisServer, kind: ClientKind): Promise<LeaseStore> {
  const { client, close } = await kind.standalone(port)
  cleanups.push(close)
  return redisStore(client)
}

/** Expects every write to fail with `advice`, in the store and through `createLeases`. Claim `a` must hold key `a`. */
async function expectWritesToFail(store: LeaseStore, advice: string): Promise<void> {
  const expectedError = { outcome: 'none', permanent: false, message: expect.stringContaining(advice) }
  await expect(store.acquire(makeAcquireRequest('b', 'b'))).rejects.toMatchObject(expectedError)
  await expect(store.renew([{ key: 'a', claim: 'a', ttlMs: 7_200_000 }])).rejects.toMatchObject(expectedError)
  await expect(store.release(makeGrant('a', 'a'))).rejects.toMatchObject(expectedError)
  await expect(store.withdraw('a', 'c')).rejects.toMatchObject(expectedError)
  await expect(store.revoke('a')).rejects.toMatchObject(expectedError)

  const leases = createLeases({ store, closeStore: false, callTimeoutMs: 10_000 })
  const error = await leases.acquire('b', { waitMs: 100 }).catch((thrown: unknown) => thrown)
  expect(error).toBeInstanceOf(StoreError)
  expect(error).not.toBeInstanceOf(LeaseHeldError)
  expect(error).toMatchObject(expectedError)
  await expect(leases.tryAcquire('b')).rejects.toMatchObject(expectedError)
  await leases.close({ drainMs: 0 })
}

it('an ACL failure inside a script is a permanent error, in the wording of Redis 7.0, Redis 8 and Valkey', () => {
  for (const serverMessage of [
    "ERR The user executing the script can't run this command or subcommand script: 104ae65d, on @user_script:1.",
    "ERR ACL failure in script: User u has no permissions to run the 'time' command script: 104ae65d, on @user_script:1.",
  ]) {
    const expected = { outcome: 'none', permanent: true, message: expect.stringContaining('the ACL needs +evalsha') }
    expect(toStoreError(new Error(serverMessage), 'an acquire')).toMatchObject(expected)
  }
})

describe.each(clientKinds)('$name', (kind) => {
  it('LOADING: while the server loads data, a renewal waits or fails with advice, and leases survive', async () => {
    const server = await startServer(...SLOW_LOADING_ARGS)
    const store = await connectStore(server, kind)
    await acquireOrThrow(store, 'a', 'a')
    const writeLargeKeys = "for i = 1, 1000 do redis.call('SETRANGE', 'filler' .. i, 32767, 'x') end"
    await redisCli(server.port, 'eval', writeLargeKeys, '0')
    await redisCli(server.port, 'save')

    await server.kill()
    await server.start()
    expect(await redisCli(server.port, 'get', 'x')).toContain('LOADING')
    await redisCli(server.port, 'config', 'set', 'key-load-delay', '1000') // the rest takes about a second

    // ioredis holds commands back until the server is ready. A client that sends them earlier gets LOADING.
    const result = await store.renew([{ key: 'a', claim: 'a', ttlMs: 3_600_000 }]).catch((thrown: unknown) => thrown)
    if (result instanceof Error)
      expect(result).toMatchObject({ outcome: 'none', message: expect.stringContaining('still loading its data') })
    else expect(result).toMatchObject([{ is: 'renewed' }])

    await waitUntil('the end of loading', async () => !(await redisCli(server.port, 'get', 'x')).includes('LOADING'))
    expect(await store.renew([{ key: 'a', claim: 'a', ttlMs: 7_200_000 }])).toMatchObject([{ is: 'renewed' }])
  })

  it('MASTERDOWN: on a replica that has lost its primary, every write fails with advice', async () => {
    const server = await startServer()
    const store = await connectStore(server, kind)
    await acquireOrThrow(store, 'a', 'a')

    // Nothing listens on port 1. With this setting, a replica rejects commands while its primary is unreachable.
    await redisCli(server.port, 'config', 'set', 'replica-serve-stale-data', 'no')
    await redisCli(server.port, 'replicaof', '127.0.0.1', '1')

    await expectWritesToFail(store, 'has lost its primary')
  })

  it('MISCONF: if the server cannot save its data, every write fails with advice', async () => {
    // Redis rejects writes after a failed snapshot only if it has a `save` rule.
    const server = await startServer('--dbfilename', 'dump.rdb', '--save', '3600', '1')
    const store = await connectStore(server, kind)
    await acquireOrThrow(store, 'a', 'a')

    rmSync(server.folder, { recursive: true })
    await redisCli(server.port, 'bgsave')
    await waitUntil('the failed snapshot', async () =>
      (await redisCli(server.port, 'info', 'persistence')).includes('status:err'),
    )

    await expectWritesToFail(store, 'because it cannot save its data')
  })

  // Redis 6 does not apply this setting to scripts.
  it.skipIf(onRedis6)('NOREPLICAS: below min-replicas-to-write, every write fails with advice', async () => {
    const server = await startServer()
    const store = await connectStore(server, kind)
    await acquireOrThrow(store, 'a', 'a')

    await redisCli(server.port, 'config', 'set', 'min-replicas-to-write', '1')

    await expectWritesToFail(store, 'min-replicas-to-write')
  })

  it('BUSY: while another client runs an endless script, every write fails with advice', async () => {
    // Once a script has run for 50 ms, the server responds to other clients with BUSY.
    const server = await startServer('--lua-time-limit', '50')
    const store = await connectStore(server, kind)
    await acquireOrThrow(store, 'a', 'a')

    const endlessScript = redisCli(server.port, 'eval', 'while true do end', '0').catch(() => {})
    await waitUntil('the busy server', async () => (await redisCli(server.port, 'get', 'x')).startsWith('BUSY'))

    await expectWritesToFail(store, 'SCRIPT KILL')

    await redisCli(server.port, 'script', 'kill')
    await endlessScript
  })
})
