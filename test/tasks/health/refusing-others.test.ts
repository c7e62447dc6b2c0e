// @module-tag servers
// Monitoring reports a real MongoDB, etcd, NATS or SQLite that answers reads but refuses locks. Kubernetes is simulated.
import fs, { statSync } from 'node:fs'
import { jetstreamManager } from '@nats-io/jetstream'
import { Kvm } from '@nats-io/kv'
import { connect } from '@nats-io/transport-node'
import { DatabaseSync } from '@photostructure/sqlite'
import { expect, it, onTestFinished, vi } from 'vitest'
import { LocksContext } from '../../../src/locks/context.js'
import { etcdStore } from '../../../src/stores/etcd/index.js'
import { kubernetesStore } from '../../../src/stores/kubernetes/index.js'
import { natsStore } from '../../../src/stores/nats/index.js'
import { probeStore } from '../../../src/tasks/health/store-probe.js'
import { createWorkspace } from '../../cli/harness.js'
import { EtcdServer, enableAuthAndLogIn, etcdctl } from '../../servers/etcd.js'
import { MongodbServer, waitForPrimary } from '../../servers/mongodb.js'
import { NatsServer } from '../../servers/nats.js'
import { createVirtualApi } from '../../stores/kubernetes/virtual-api.js'
import { canLock, expectReported, openMonitor } from './refusing-store.js'

it('MongoDB: a secondary and a primary without a writing majority are reported, and the probe writes nothing', async () => {
  const servers = await MongodbServer.startReplicaSet([{}, { priority: 0 }], { electionTimeoutMs: 600_000 })
  onTestFinished(async () => void (await Promise.all(servers.map((server) => server.stop()))))
  const primary = await waitForPrimary(servers)
  const secondary = servers[1] as MongodbServer
  const monitor = await openMonitor(primary.url)

  await monitor.expectHealthy()
  const { databases } = await primary.adminCommand({ listDatabases: 1, filter: { name: 'test' } })
  expect(databases).toEqual([])

  await (await openMonitor(secondary.url)).expectRefusal(/not the primary/)

  await expectReported({
    url: primary.url,
    monitors: [monitor],
    cause: /majority/,
    hangs: true,
    async enter() {
      await secondary.kill()
      await canLock(primary.url, 500) // A write that no majority confirms.
    },
    leave: () => secondary.start(),
  })
})

it('MongoDB: a server that is locked for a backup is reported, and a user who may only read causes no alarm', async () => {
  const server = await MongodbServer.startStandalone({ args: ['--auth'] })
  onTestFinished(() => server.stop())
  await server.adminCommand({ createUser: 'root', pwd: 'p', roles: ['root'] })
  const client = server.client({ auth: { username: 'root', password: 'p' }, authSource: 'admin' })
  onTestFinished(() => client.close())
  const admin = client.db('admin')
  await admin.command({ createUser: 'reader', pwd: 'p', roles: [{ role: 'read', db: 'test' }] })
  const urlOf = (user: string) => `mongodb://${user}:p@${server.host}/test?authSource=admin`
  expect(await canLock(urlOf('root'))).toBe(true)

  await (await openMonitor(urlOf('reader'))).expectHealthy()

  await expectReported({
    url: urlOf('root'),
    monitors: [await openMonitor(urlOf('root'))],
    cause: /a test write/,
    hangs: true,
    enter: () => admin.command({ fsync: 1, lock: true }),
    leave: () => admin.command({ fsyncUnlock: 1 }),
  })
})

it('etcd: the alarm NOSPACE is reported, also to a user who may only read', async () => {
  const server = await EtcdServer.start()
  onTestFinished(() => server.stop())
  const memberID = String(BigInt(`0x${await server.readMemberId()}`))
  const setAlarm = (action: string, headers = {}) => {
    const body = JSON.stringify({ action, memberID, alarm: 'NOSPACE' })
    return fetch(`${server.url}/v3/maintenance/alarm`, { method: 'POST', headers, body })
  }
  const url = `etcd://127.0.0.1:${server.port}`

  await expectReported({
    url,
    monitors: [await openMonitor(url)],
    cause: /NOSPACE/,
    enter: () => setAlarm('ACTIVATE'),
    leave: () => setAlarm('DEACTIVATE'),
  })

  await etcdctl(server.url, 'user', 'add', 'reader:p')
  await etcdctl(server.url, 'role', 'add', 'readers')
  await etcdctl(server.url, 'role', 'grant-permission', 'readers', 'read', '--prefix=true', 'holdfast/')
  await etcdctl(server.url, 'user', 'grant-role', 'reader', 'readers')
  const rootHeaders = await enableAuthAndLogIn(server.url)
  const reader = await openMonitor(`etcd://reader:p@127.0.0.1:${server.port}`)
  await reader.expectHealthy()

  await setAlarm('ACTIVATE', rootHeaders)
  await reader.expectRefusal(/NOSPACE/)
})

it('etcd: the probe fails with a wrong password, but not for a user who may not read its key', async () => {
  const server = await EtcdServer.start()
  onTestFinished(() => server.stop())
  await etcdctl(server.url, 'user', 'add', 'stranger:p')
  await enableAuthAndLogIn(server.url)
  const probeWith = (password: string) => {
    const store = etcdStore({ endpoints: [server.url], user: 'stranger', password })
    onTestFinished(() => store.close())
    return store.findRefusal?.('key', { timeoutMs: 60_000 })
  }

  await expect(probeWith('wrong')).rejects.toThrow(/password is missing or wrong/)
  expect(await probeWith('p')).toBeUndefined()
})

it('Kubernetes: the probe fails for as long as the credentials are rejected, but not for a limited Role', async () => {
  const { clock, api, forcedError } = createVirtualApi()
  const context = new LocksContext({ store: kubernetesStore(api, { namespace: 'default', clock }), clock })
  const probe = () => clock.advanceUntil(probeStore(context))

  forcedError.code = 401
  await expect(probe()).rejects.toThrow(/rejected the credentials/)
  await clock.advance(60_000) // The error is now permanent.
  await expect(probe()).rejects.toThrow(/rejected the credentials/)

  forcedError.code = 403
  expect(await probe()).toBeUndefined()
})

it('NATS: a bucket without room for another of its long keys is reported', async () => {
  const server = await NatsServer.start()
  onTestFinished(() => server.stop())
  const connection = await connect({ servers: server.url })
  onTestFinished(() => connection.close())
  const store = natsStore(await new Kvm(connection).create('leases'))
  await store.acquire({ key: 'k'.repeat(300), claim: 'claim', holder: 'test', ttlMs: 600_000 })
  const { streams } = await jetstreamManager(connection)
  const entryBytes = (await streams.info('KV_leases')).state.bytes

  await streams.update('KV_leases', { max_bytes: 3 * entryBytes })
  expect(await store.findRefusal?.('key')).toBeUndefined()

  await streams.update('KV_leases', { max_bytes: 2 * entryBytes - 100 })
  expect(await store.findRefusal?.('key')).toMatch(/max_bytes/)
})

it('NATS: a bucket that is full, unsafe or sealed is reported', async () => {
  const server = await NatsServer.start()
  onTestFinished(() => server.stop())
  const connection = await connect({ servers: server.url })
  onTestFinished(() => connection.close())
  const { streams } = await jetstreamManager(connection)
  const url = `${server.url}/leases`
  expect(await canLock(url)).toBe(true)
  const monitor = await openMonitor(url)
  const readUsage = async () => (await streams.info('KV_leases')).state

  for (const [cause, limit, readLimit] of [
    [/max_msgs/, 'max_msgs', async () => (await readUsage()).messages],
    [/max_bytes/, 'max_bytes', async () => (await readUsage()).bytes + 100],
    [/maxValueSize/, 'max_msg_size', async () => 1_000],
  ] as const) {
    await expectReported({
      url,
      monitors: [monitor],
      cause,
      enter: async () => streams.update('KV_leases', { [limit]: await readLimit() }),
      leave: () => streams.update('KV_leases', { [limit]: -1 }),
    })
  }

  await streams.update('KV_leases', { sealed: true } as object)
  await monitor.expectRefusal(/sealed/)
})

it('SQLite: a write lock that another process keeps is reported, also by doctor, and the probe writes nothing', async () => {
  const workspace = createWorkspace()
  const path = workspace.file('leases.db')
  const url = `sqlite:${path}`
  expect(await canLock(url)).toBe(true)
  // Two copies of SQLite in one process do not see each other's locks, so this uses the driver that the CLI prefers.
  const builtIn = process.getBuiltinModule('node:sqlite' as string) as { DatabaseSync: typeof DatabaseSync } | undefined
  const other = new (builtIn?.DatabaseSync ?? DatabaseSync)(path)
  onTestFinished(() => other.close())
  const monitor = await openMonitor(url)

  const logSizeBefore = statSync(`${path}-wal`).size
  await monitor.expectHealthy()
  expect(statSync(`${path}-wal`).size).toBe(logSizeBefore)

  await expectReported({
    url,
    monitors: [monitor],
    cause: /lock/,
    hangs: true,
    async enter() {
      other.exec('BEGIN IMMEDIATE')
      expect((await workspace.holdfast('doctor')).stdout).toMatch(/\nproblem +locks +refused/)
    },
    leave: () => other.exec('ROLLBACK'),
  })
})

it('SQLite: a disk without free blocks is reported', async () => {
  const { file, folder } = createWorkspace()
  const url = `sqlite:${file('leases.db')}`
  expect(await canLock(url)).toBe(true)
  const monitor = await openMonitor(url)

  const fullDisk = { ...fs.statfsSync(folder), bfree: 0, bavail: 0 }
  const statfs = vi.spyOn(fs, 'statfsSync').mockReturnValue(fullDisk as never)
  onTestFinished(() => statfs.mockRestore())

  await monitor.expectRefusal(/no space is left/)
})
