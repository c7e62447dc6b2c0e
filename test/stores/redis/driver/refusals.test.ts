// Errors of a server that cannot serve at the moment, with every client. Each becomes a StoreError that says what to do
// and that nothing was applied, and never a LeaseHeldError.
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

/** Loads a thousand keys in ten seconds or so, and answers after each 2 MB, which is 64 keys. */
const SLOWLY_LOADED = ['--dbfilename', 'dump.rdb', '--key-load-delay', '10000', '--rdbcompression', 'no']

const onRedis6 = await isRedis6()

const closing: (() => unknown)[] = []
afterEach(async () => {
  for (const close of closing.splice(0).reverse()) await close()
})

async function started(...args: string[]): Promise<RedisServer> {
  const server = await RedisServer.start(...args)
  closing.push(() => server.stop())
  return server
}

async function storeOn({ port }: RedisServer, kind: ClientKind): Promise<LeaseStore> {
  const { client, close } = await kind.standalone(port)
  closing.push(close)
  return redisStore(client)
}

/** Every operation that writes fails with this advice, in the store and in the client. Key `a` is held by claim `a`. */
async function expectRefused(store: LeaseStore, advice: string): Promise<void> {
  const refused = { outcome: 'none', permanent: false, message: expect.stringContaining(advice) }
  await expect(store.acquire(makeAcquireRequest('b', 'b'))).rejects.toMatchObject(refused)
  await expect(store.renew([{ key: 'a', claim: 'a', ttlMs: 7_200_000 }])).rejects.toMatchObject(refused)
  await expect(store.release(makeGrant('a', 'a'))).rejects.toMatchObject(refused)
  await expect(store.withdraw('a', 'c')).rejects.toMatchObject(refused)
  await expect(store.revoke('a')).rejects.toMatchObject(refused)
  const leases = createLeases({ store, closeStore: false, callTimeoutMs: 10_000 })
  const error = await leases.acquire('b', { waitMs: 100 }).catch((thrown: unknown) => thrown)
  expect(error).toBeInstanceOf(StoreError)
  expect(error).not.toBeInstanceOf(LeaseHeldError)
  expect(error).toMatchObject(refused)
  await expect(leases.tryAcquire('b')).rejects.toMatchObject(refused)
  await leases.close({ drainMs: 0 })
}

it('a right that is missing within a script is recognised on Redis 7.0, on Redis 8 and on Valkey', () => {
  for (const said of [
    "ERR The user executing the script can't run this command or subcommand script: 104ae65d, on @user_script:1.",
    "ERR ACL failure in script: User u has no permissions to run the 'time' command script: 104ae65d, on @user_script:1.",
  ]) {
    const expected = { outcome: 'none', permanent: true, message: expect.stringContaining('the ACL needs +evalsha') }
    expect(toStoreError(new Error(said), 'an acquire')).toMatchObject(expected)
  }
})

describe.each(clientKinds)('$name', (kind) => {
  it('LOADING: the server is loading its data', async () => {
    const server = await started(...SLOWLY_LOADED)
    const store = await storeOn(server, kind)
    await acquireOrThrow(store, 'a', 'a')
    const fill = "for i = 1, 1000 do redis.call('SETRANGE', 'filler' .. i, 32767, 'x') end"
    await redisCli(server.port, 'eval', fill, '0')
    await redisCli(server.port, 'save')
    await server.kill()
    await server.start()
    expect(await redisCli(server.port, 'get', 'x')).toContain('LOADING')
    await redisCli(server.port, 'config', 'set', 'key-load-delay', '1000') // the rest takes about a second
    // ioredis keeps commands back until the server is ready; one that was connected before is answered.
    const answer = await store.acquire(makeAcquireRequest('b', 'b')).catch((thrown: unknown) => thrown)
    if (answer instanceof Error)
      expect(answer).toMatchObject({ outcome: 'none', message: expect.stringContaining('still loading its data') })
    else expect(answer).toMatchObject({ is: 'granted' })
    await waitUntil('all its data', async () => !(await redisCli(server.port, 'get', 'x')).includes('LOADING'))
    expect(await store.renew([{ key: 'a', claim: 'a', ttlMs: 7_200_000 }])).toMatchObject([{ is: 'renewed' }])
  })

  it('MASTERDOWN: a replica has lost its primary', async () => {
    const server = await started()
    const store = await storeOn(server, kind)
    await acquireOrThrow(store, 'a', 'a')
    await redisCli(server.port, 'config', 'set', 'replica-serve-stale-data', 'no')
    await redisCli(server.port, 'replicaof', '127.0.0.1', '1')
    await expectRefused(store, 'has lost its primary')
  })

  it('MISCONF: the server cannot save its data', async () => {
    const server = await started('--dbfilename', 'dump.rdb', '--save', '3600', '1')
    const store = await storeOn(server, kind)
    await acquireOrThrow(store, 'a', 'a')
    rmSync(server.folder, { recursive: true })
    await redisCli(server.port, 'bgsave')
    await waitUntil('the failure', async () =>
      (await redisCli(server.port, 'info', 'persistence')).includes('status:err'),
    )
    await expectRefused(store, 'because it cannot save its data')
  })

  // Redis 6 does not apply this setting to scripts.
  it.skipIf(onRedis6)('NOREPLICAS: fewer replicas are connected than min-replicas-to-write', async () => {
    const server = await started()
    const store = await storeOn(server, kind)
    await acquireOrThrow(store, 'a', 'a')
    await redisCli(server.port, 'config', 'set', 'min-replicas-to-write', '1')
    await expectRefused(store, 'min-replicas-to-write')
  })

  it('BUSY: a script of another client does not end', async () => {
    const server = await started('--lua-time-limit', '50')
    const store = await storeOn(server, kind)
    await acquireOrThrow(store, 'a', 'a')
    const busy = redisCli(server.port, 'eval', 'while true do end', '0').catch(() => {})
    await waitUntil('the busy server', async () => (await redisCli(server.port, 'get', 'x')).startsWith('BUSY'))
    await expectRefused(store, 'SCRIPT KILL')
    await redisCli(server.port, 'script', 'kill')
    await busy
  })
})
