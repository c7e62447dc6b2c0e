// The command line on a real API server: by a kubeconfig and by the mount of a pod.
import { mkdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { delimiter } from 'node:path'
import { fileURLToPath } from 'node:url'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { parseKubernetesUrl } from '../../../src/cli/stores/kubernetes/open.js'
import { SOAK } from '../../runner/soak.js'
import { KubernetesServer } from '../../servers/kubernetes.js'
import type { KubernetesNamespace } from '../../servers/kubernetes-namespace.js'
import { freePort } from '../../servers/ports.js'
import { waitUntil } from '../../servers/waiting.js'
import { type MountedServiceAccount, mountServiceAccount } from '../../stores/kubernetes/harness.js'
import { expectReadsChangeNothing } from '../commands/read-only-commands.js'
import { createWorkspace, type Workspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

const CLIENTS = fileURLToPath(new URL('../../clients/node_modules', import.meta.url))

let server: KubernetesServer
let jobs: KubernetesNamespace
let pod: MountedServiceAccount
beforeAll(async () => {
  server = await KubernetesServer.start()
  jobs = await server.namespace('jobs')
  pod = mountServiceAccount(server, jobs)
})
afterAll(async () => {
  pod?.remove()
  await server?.stop()
})

/** A project in which the client is installed, and a kubeconfig. */
function byKubeconfig(token = jobs.token): Workspace {
  const at = createWorkspace()
  symlinkSync(CLIENTS, at.file('node_modules'))
  const config = {
    apiVersion: 'v1',
    kind: 'Config',
    clusters: [{ name: 'c', cluster: { server: server.url, 'certificate-authority-data': btoa(server.ca) } }],
    users: [{ name: 'u', user: { token } }],
    contexts: [
      { name: 'here', context: { cluster: 'c', user: 'u', namespace: 'jobs' } },
      { name: 'other', context: { cluster: 'c', user: 'u' } },
    ],
    'current-context': 'here',
  }
  writeFileSync(at.file('kubeconfig'), JSON.stringify(config))
  at.env.KUBECONFIG = at.file('kubeconfig')
  at.env.HOLDFAST_STORE = 'kubernetes:'
  return at
}

function inPod({ folder } = pod, namespace = 'jobs'): Workspace {
  const at = createWorkspace()
  Object.assign(at.env, {
    KUBERNETES_SERVICE_HOST: '127.0.0.1',
    KUBERNETES_SERVICE_PORT: String(server.port),
    HOLDFAST_KUBERNETES_MOUNT: folder,
    HOLDFAST_STORE: `kubernetes:${namespace}`,
  })
  return at
}

describe.each([
  ['by a kubeconfig', byKubeconfig],
  ['in a pod', inPod],
])('kubernetes: %s', (way, here) => {
  it('runs a command under a lease, shows, lists, watches and revokes it', async () => {
    const at = here()
    const key = way.replaceAll(' ', '-')
    const held = at.start('run', key, '--ttl', '10m', '--', 'sh', '-c', 'echo $HOLDFAST_TOKEN; read x')
    await waitUntil('it holds', () => held.stdout() !== '')
    expect((await jobs.readLease(key))?.spec).toMatchObject({ leaseTransitions: 1, leaseDurationSeconds: 600 })
    const shown = await runCliInProcess(at, 'show', key, '--json')
    expect(JSON.parse(shown.stdout)).toMatchObject({ key, state: 'held', token: Number(held.stdout()) })
    expect((await runCliInProcess(at, 'ls')).stdout).toContain(key)
    const watching = at.start('watch', key)
    await waitUntil('it watches', () => watching.stdout().includes('held by'))
    expect((await runCliInProcess(at, 'revoke', key)).code).toBe(0)
    await waitUntil('watch shows the change', () => watching.stdout().includes('revoked'))
    expect((await runCliInProcess(at, 'revoke', key, '--force')).code).toBe(0)
    held.endInput()
    expect((await held.exited).code).toBe(79)
    watching.kill('SIGINT')
    expect((await watching.exited).code).toBe(0)
  })

  // Each of the demo's four processes would load the large client for a kubeconfig.
  it.runIf(here === inPod || SOAK)('runs the demo, without a fence', async () => {
    const { code, stdout } = await here().holdfast('demo', '--json', '--store')
    expect(code).toBe(0)
    const steps: { register?: string }[] = stdout
      .trim()
      .split('\n')
      .map((line) => JSON.parse(line))
    const stepsOn = (name: string) => steps.filter(({ register }) => register === name)
    expect(stepsOn('plain')).toMatchObject([
      { who: 'b', did: 'wrote' },
      { who: 'a', did: 'wrote' },
    ])
    expect(stepsOn('fenced')).toMatchObject([{ who: 'demo', did: 'skipped' }])
  })

  it('doctor says which permissions the account has', async () => {
    const { gitVersion } = await server.ask<{ gitVersion: string }>('GET', '/version')
    const { code, stdout } = await runCliInProcess(here(), 'doctor')
    expect(code).toBe(0)
    for (const what of [
      `Kubernetes ${gitVersion}`,
      /right to create leases +yes/,
      /right to watch leases +yes/,
      /not compared/,
    ])
      expect(stdout).toMatch(what)
  })
})

describe('kubernetes:', () => {
  it('ls, show, watch, doctor, and revoke of an unknown key, change nothing', async ({ onTestFinished }) => {
    const empty = await server.namespace('empty')
    const mounted = mountServiceAccount(server, empty)
    onTestFinished(() => mounted.remove())
    await expectReadsChangeNothing(inPod(mounted, 'empty'), () => empty.listLeases())
  })

  it('run and doctor do not print a rejected token, also with HOLDFAST_DEBUG', async ({ onTestFinished }) => {
    const mounted = mountServiceAccount(server, jobs)
    onTestFinished(() => mounted.remove())
    mounted.write('token', 'tulip4711')
    const at = inPod(mounted)
    at.env.HOLDFAST_DEBUG = '1'
    for (const args of [['run', 'k', '--wait', '0s', '--', 'true'], ['doctor']]) {
      const { code, stdout, stderr } = await at.holdfast(...args)
      expect(code).not.toBe(0)
      expect(stdout + stderr).toMatch(/rejected the credentials|authentication failed/)
      expect(stdout + stderr).not.toContain('tulip4711')
    }
  })

  it('doctor names each missing permission and the Role, or reports it as unknown', async () => {
    const some = await jobs.createAccount(['get', 'update', 'list'])
    const { code, stdout } = await runCliInProcess(byKubeconfig(some.token), 'doctor')
    expect(code).toBe(78)
    expect(stdout).toMatch(/right to create leases +no/)
    expect(stdout).toMatch(/right to watch leases +no/)
    expect(stdout).toMatch(/problem: right to create leases: .*kubectl create role holdfast -n jobs --verb=get,create,/)
    // Without a token the client is anonymous, and may not ask for its permissions.
    const unknown = await runCliInProcess(byKubeconfig(''), 'doctor')
    expect(unknown.stdout).toMatch(/right to get leases +unknown: this account cannot query its permissions/)
  })

  it('the error for a missing permission names the Role that is needed', async () => {
    const reader = await jobs.createAccount(['get'])
    const { code, stderr } = await byKubeconfig(reader.token).holdfast('run', 'a', '--wait', '0s', '--', 'true')
    expect(code).toBe(69)
    expect(stderr).toMatch(/the permission to create leases is missing/)
    expect(stderr).toMatch(/verbs: \[get, create, update, list, watch\]/)
  })

  it('the URL selects a context and a kubeconfig, and missing ones are reported', async () => {
    const at = byKubeconfig()
    const file = encodeURIComponent(at.file('kubeconfig'))
    const other = await runCliInProcess(at, 'doctor', '--store', `kubernetes:?context=other&kubeconfig=${file}`)
    expect(other.stdout).toContain(`kubernetes:default (${server.url})`)
    const none = await runCliInProcess(at, 'ls', '--store', 'kubernetes:?context=nothing')
    expect([none.code, none.stderr]).toEqual([
      64,
      expect.stringMatching(/no context "nothing"; it has "here", "other"/),
    ])
    const missing = await runCliInProcess(at, 'ls', '--store', 'kubernetes:?kubeconfig=%2Fnowhere')
    expect([missing.code, missing.stderr]).toEqual([64, expect.stringMatching(/the kubeconfig cannot be read: ENOENT/)])
  })

  it('a kubeconfig without a cluster is refused, with the ways to name another', async () => {
    const at = byKubeconfig()
    writeFileSync(at.file('kubeconfig'), JSON.stringify({ apiVersion: 'v1', kind: 'Config', clusters: [] }))
    const { code, stderr } = await runCliInProcess(at, 'ls', '--store', 'kubernetes:?kubeconfig=kubeconfig')
    expect([code, stderr]).toEqual([
      64,
      expect.stringContaining('the kubeconfig has no current cluster: add ?kubeconfig='),
    ])
  })

  it('without the client it says what to install', async () => {
    const at = createWorkspace()
    const { code, stderr } = await at.holdfast('ls', '--store', 'kubernetes:jobs')
    expect(code).toBe(69)
    expect(stderr).toMatch(
      /needs the package @kubernetes\/client-node, which is not installed: run npm install @kubernetes\/client-node@1\.4 /,
    )
  })

  it('an unreachable server is reported in one line', async () => {
    const at = inPod()
    at.env.KUBERNETES_SERVICE_PORT = String(await freePort())
    const { code, stderr } = await runCliInProcess(at, 'ls')
    expect(code).toBe(69)
    expect(stderr).toMatch(/^holdfast: cannot reach kubernetes:jobs \(the cluster of this pod\): .*ECONNREFUSED.*\n$/)
  })

  it.each([
    ['kubernetes:', { namespace: undefined }],
    ['kubernetes:jobs', { namespace: 'jobs' }],
    ['kubernetes:jobs?context=a%20b', { namespace: 'jobs', context: 'a b' }],
  ])('%s', (url, read) => {
    expect(parseKubernetesUrl(url)).toMatchObject(read)
  })
})

it('a kubeconfig that is not valid YAML is refused without its token', async () => {
  const at = byKubeconfig()
  writeFileSync(at.file('kubeconfig'), 'user:\n  token: tulip\n broken: [')
  const { code, stderr } = await runCliInProcess(at, 'ls')
  expect({ code, stderr }).toEqual({ code: 64, stderr: expect.stringContaining('the kubeconfig cannot be read') })
  expect(stderr).not.toContain('tulip')
})

// A process prints each warning once a minute. So the silent cases come first, and the others run in new processes.
describe('a choice that can differ from that of kubectl', () => {
  /** Lists files that only set a current context, and then the full kubeconfig, whose context is "here". */
  function afterContexts(...contexts: string[]): Workspace {
    const at = byKubeconfig()
    const files = contexts.map((context, i) => {
      writeFileSync(at.file(`config${i}`), JSON.stringify({ 'current-context': context }))
      return at.file(`config${i}`)
    })
    at.env.KUBECONFIG = [...files, at.env.KUBECONFIG].join(delimiter)
    return at
  }

  function inPodWithHomeConfig(kubeconfig: string): Workspace {
    const at = inPod()
    mkdirSync(at.file('.kube'))
    for (const file of ['.kube/config', 'listed']) writeFileSync(at.file(file), 'current-context: other')
    Object.assign(at.env, { HOME: at.folder, KUBECONFIG: kubeconfig })
    return at
  }

  it.each<[string, () => Workspace, string]>([
    ['the files set the same context', () => afterContexts('here'), ''],
    ['the first file sets no context', () => afterContexts(''), ''],
    ['the URL names a context', () => afterContexts('other'), '?context=here'],
    ['the URL names a kubeconfig', () => afterContexts('other'), '?kubeconfig=kubeconfig'],
    ["a pod's KUBECONFIG is an empty file", () => inPodWithHomeConfig('/dev/null'), ''],
    ["a pod's KUBECONFIG is a missing file", () => inPodWithHomeConfig('missing'), ''],
  ])('the command does not warn if %s', async (_, here, query) => {
    expect(await runCliInProcess(here(), 'doctor', '--store', `kubernetes:${query}`)).toMatchObject({
      code: 0,
      stderr: '',
    })
  })

  it('with several kubeconfigs, the command uses the last context, and warns that kubectl uses the first', async () => {
    const { stdout, stderr } = await afterContexts('', 'other').holdfast('doctor')
    expect(stdout).toContain('context "here"')
    expect(stderr).toMatch(/the CLI uses "here", but kubectl uses "other". Add \?context=NAME/)
  })

  it.each([
    ['KUBECONFIG', 'listed'],
    ['~/.kube/config', ''],
  ])('in a pod, the command uses the service account, and warns that kubectl reads %s', async (_, kubeconfig) => {
    const { stdout, stderr } = await inPodWithHomeConfig(kubeconfig).holdfast('doctor')
    expect(stdout).toContain('the service account of this pod')
    expect(stderr).toMatch(/but kubectl reads the kubeconfig .*\?kubeconfig=FILE/)
  })
})
