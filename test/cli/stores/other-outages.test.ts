// `holdfast schedule` on etcd, NATS, Kubernetes and MongoDB goes on by itself when its connections become useless.
import { expect, it } from 'vitest'
import { tcpProxy } from '../../../src/testing/proxy.js'
import { SOAK } from '../../runner/soak.js'
import { ServerProxy } from '../../servers/address.js'
import { EtcdServer } from '../../servers/etcd.js'
import { KubernetesServer } from '../../servers/kubernetes.js'
import { electPrimary, MongodbServer, waitForPrimary } from '../../servers/mongodb.js'
import { NatsServer } from '../../servers/nats.js'
import { waitUntil } from '../../servers/waiting.js'
import { mountServiceAccount } from '../../stores/kubernetes/harness.js'
import { createWorkspace, type Workspace } from '../harness.js'

const OPTIONS = { concurrent: true, timeout: 240_000 }

/** Runs a schedule through `outage`, and then stops it. */
async function expectToResume(at: Workspace, store: string, outage: () => unknown): Promise<void> {
  const job = ['sh', '-c', 'echo "$HOLDFAST_TOKEN" >> runs']
  const command = at.start('schedule', 'report', '--every', '1s', '--store', store, '--', ...job)
  await waitUntil('the first run', () => at.lines('runs').length > 0, 60_000)
  await outage()
  // One run may have begun before the outage.
  const before = at.lines('runs').length + 1
  await waitUntil('further runs', () => at.lines('runs').length > before, 60_000)
  command.kill('SIGTERM')
  expect(await command.exited).toMatchObject({ signal: null })
}

it.runIf(SOAK).for([
  ['etcd://HOST', () => EtcdServer.start()],
  ['nats://HOST/leases', () => NatsServer.start()],
  ['mongodb://HOST/app', () => MongodbServer.startStandalone()],
  ['kubernetes:', () => KubernetesServer.start()],
] as const)(
  'with %s, runs resume after the connections go silent',
  OPTIONS,
  async ([url, start], { onTestFinished }) => {
    const server = await start()
    const address = await ServerProxy.start(server)
    onTestFinished(async () => void (await Promise.all([address.stop(), server.stop()])))
    const at = createWorkspace(onTestFinished)
    if (server instanceof KubernetesServer) {
      const { folder, remove } = mountServiceAccount(server, await server.namespace())
      onTestFinished(remove)
      at.env.HOLDFAST_KUBERNETES_MOUNT = folder
      at.env.KUBERNETES_SERVICE_HOST = '127.0.0.1'
      at.env.KUBERNETES_SERVICE_PORT = String(address.port)
    }
    await expectToResume(at, url.replace('HOST', `127.0.0.1:${address.port}`), () => address.silence())
  },
)

it.runIf(SOAK)(
  'with a direct connection to MongoDB, runs resume after a failover at one address',
  OPTIONS,
  async ({ onTestFinished }) => {
    const members = await MongodbServer.startReplicaSet([{}, {}], { electionTimeoutMs: 120_000 })
    const old = await waitForPrimary(members)
    const toOld = await tcpProxy({ port: old.port })
    onTestFinished(() => toOld.close())
    const address = await ServerProxy.start(toOld)
    onTestFinished(async () => void (await Promise.all([address, ...members].map((one) => one.stop()))))
    const url = `mongodb://127.0.0.1:${address.port}/app?directConnection=true`
    await expectToResume(createWorkspace(onTestFinished), url, async () => {
      await electPrimary(members.filter((member) => member !== old))
      // The address moves late, so the command's first new client still reaches the old primary.
      const { accepted } = toOld.counts
      await waitUntil('a new client', () => toOld.counts.accepted > accepted + 3, 60_000)
      address.moveTo(await waitForPrimary(members))
    })
  },
)
