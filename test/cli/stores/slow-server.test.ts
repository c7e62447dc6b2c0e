// New processes on servers whose answers are 2.3 s late, also those of the login.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { openStoreUrl } from '../../../src/cli/stores/index.js'
import { createLeases } from '../../../src/index.js'
import { tcpProxy } from '../../../src/testing/proxy.js'
import { EtcdServer } from '../../servers/etcd.js'
import { MysqlServer } from '../../servers/mysql.js'
import { NatsServer } from '../../servers/nats.js'
import { PostgresServer } from '../../servers/postgres.js'
import { RedisServer } from '../../servers/redis.js'
import { createWorkspace } from '../harness.js'

interface Started {
  readonly servers: readonly { readonly port: number; stop(): Promise<unknown> }[]
  urlOf(addresses: readonly string[]): string
}

/** The login with a password takes three round trips. */
async function postgres(): Promise<Started> {
  const server = await PostgresServer.start({ settings: ["password_encryption = 'scram-sha-256'"] })
  await server.sql("create role app superuser login password 'p'")
  const rules = 'host all app 127.0.0.1/32 scram-sha-256\nhost all all 127.0.0.1/32 trust\n'
  writeFileSync(join(server.folder, 'data', 'pg_hba.conf'), rules)
  await server.restart()
  return { servers: [server], urlOf: ([at]) => `postgres://app:p@${at}/postgres` }
}

const OTHERS: Record<string, () => Promise<Started>> = {
  mysql: async () => ({ servers: [await MysqlServer.start()], urlOf: ([at]) => `mysql://root@${at}/test` }),
  etcd: async () => ({ servers: [await EtcdServer.start()], urlOf: ([at]) => `etcd://${at}` }),
  nats: async () => ({ servers: [await NatsServer.start()], urlOf: ([at]) => `nats://${at}` }),
  redis: async () => ({
    servers: [await RedisServer.start('--requirepass', 'p')],
    urlOf: ([at]) => `redis://:p@${at}`,
  }),
  quorum: async () => ({
    servers: await Promise.all([1, 2, 3].map(() => RedisServer.start())),
    urlOf: (all) => `quorum:${all.map((at) => `redis://${at}`)},waitAfterLossMs=0`,
  }),
}

const isSoak = Boolean(process.env.HOLDFAST_SOAK)
const MORE_COMMANDS = [
  ['show', 'report'],
  ['revoke', 'export'],
  ['run', 'free', '--wait', '0s', '--', 'true'],
]

it.for(Object.entries({ postgres, ...(isSoak && OTHERS) }))(
  'on a slow %s, the commands work, and a single attempt with a new pool gets the lease',
  async ([, start], { onTestFinished }) => {
    const { servers, urlOf } = await start()
    const proxies = await Promise.all(servers.map(({ port }) => tcpProxy({ port })))
    const addressesOf = (all: readonly { port: number }[]) => all.map(({ port }) => `127.0.0.1:${port}`)
    const slowUrl = urlOf(addressesOf(proxies))
    const quick = await openStoreUrl(urlOf(addressesOf(servers)))
    await quick.ready?.()
    const holder = createLeases({ store: quick.store, ttlMs: 120_000, drainMs: 0, onEvent() {} })
    for (const proxy of proxies) proxy.slow(2_300, 'toClient')
    onTestFinished(async () => {
      await holder.close().catch(() => {})
      await Promise.all([...proxies.map((proxy) => proxy.close()), ...servers.map((server) => server.stop())])
    })
    await holder.acquire(['report', 'export'], { waitMs: 60_000 })

    const at = createWorkspace()
    const commands = [['ls'], ...(isSoak ? MORE_COMMANDS : [])]
    const results = Promise.all(
      commands.map(([command = '', ...args]) => at.holdfast(command, '--store', slowUrl, ...args)),
    )
    const newcomer = createLeases({ store: (await openStoreUrl(slowUrl)).store })
    const lease = await newcomer.tryAcquire('import').catch((error) => error)
    expect(lease).toMatchObject({ held: true })
    lease.detach()
    expect(await results).toMatchObject(commands.map(() => ({ code: 0, stderr: '' })))
    expect((await results)[0]?.stdout).toMatch(/\nreport /)
    for (const proxy of proxies) proxy.heal()
    await newcomer.close()
  },
)
