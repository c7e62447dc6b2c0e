// @module-tag soak/topologies
// `holdfast schedule` on etcd, NATS, Kubernetes and MongoDB resumes without a restart when its connections become
// half-open, or lead to a former primary. reconnecting.test.ts covers Redis and Postgres.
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

const TEST_OPTIONS = { concurrent: true, timeout: 240_000 }

/** Starts a schedule, causes the outage, waits for a new run, and then stops the schedule. */
async function expectScheduleToResume(
  workspace: Workspace,
  storeUrl: string,
  causeOutage: () => unknown,
): Promise<void> {
  const job = ['sh', '-c', 'echo "$HOLDFAST_TOKEN" >> runs']
  const scheduler = workspace.start('schedule', 'report', '--every', '1s', '--store', storeUrl, '--', ...job)
  await waitUntil('the first run', () => workspace.lines('runs').length > 0, 60_000)

  await causeOutage()

  // One run may have begun before the outage.
  const earlierRuns = workspace.lines('runs').length + 1
  await waitUntil('a run after the outage', () => workspace.lines('runs').length > earlierRuns, 60_000)

  scheduler.kill('SIGTERM')
  expect(await scheduler.exited).toMatchObject({ signal: null })
}

it.runIf(SOAK).for([
  ['etcd://HOST', () => EtcdServer.start()],
  ['nats://HOST/leases', () => NatsServer.start()],
  ['mongodb://HOST/app', () => MongodbServer.startStandalone()],
  ['kubernetes:', () => KubernetesServer.start()],
] as const)(
  'with %s, scheduled runs resume after the connections become half-open',
  TEST_OPTIONS,
  async ([urlTemplate, startServer], { onTestFinished }) => {
    const server = await startServer()
    const endpoint = await ServerProxy.start(server)
    onTestFinished(async () => void (await Promise.all([endpoint.stop(), server.stop()])))

    const workspace = createWorkspace(onTestFinished)
    if (server instanceof KubernetesServer) {
      const { folder, remove } = mountServiceAccount(server, await server.namespace())
      onTestFinished(remove)
      workspace.env.HOLDFAST_KUBERNETES_MOUNT = folder
      workspace.env.KUBERNETES_SERVICE_HOST = '127.0.0.1'
      workspace.env.KUBERNETES_SERVICE_PORT = String(endpoint.port)
    }

    await expectScheduleToResume(workspace, urlTemplate.replace('HOST', `127.0.0.1:${endpoint.port}`), () =>
      endpoint.silence(),
    )
  },
)

it.runIf(SOAK)(
  'with a direct connection to MongoDB, scheduled runs resume after a failover behind one address',
  TEST_OPTIONS,
  async ({ onTestFinished }) => {
    // The test starts the election itself, and the long timeout prevents any other.
    const members = await MongodbServer.startReplicaSet([{}, {}], { electionTimeoutMs: 120_000 })
    const oldPrimary = await waitForPrimary(members)
    // This proxy counts the connections that reach the old primary.
    const oldPrimaryProxy = await tcpProxy({ port: oldPrimary.port })
    onTestFinished(() => oldPrimaryProxy.close())
    const endpoint = await ServerProxy.start(oldPrimaryProxy)
    onTestFinished(async () => void (await Promise.all([endpoint, ...members].map((server) => server.stop()))))
    const url = `mongodb://127.0.0.1:${endpoint.port}/app?directConnection=true`

    await expectScheduleToResume(createWorkspace(onTestFinished), url, async () => {
      await electPrimary(members.filter((member) => member !== oldPrimary))
      // The endpoint moves late, so the CLI's first new client still reaches the old primary.
      const acceptedBefore = oldPrimaryProxy.counts.accepted
      await waitUntil('a new client has connected', () => oldPrimaryProxy.counts.accepted > acceptedBefore + 3, 60_000)
      endpoint.moveTo(await waitForPrimary(members))
    })
  },
)
