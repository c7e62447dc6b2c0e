// The CLI on an etcd with authentication. Releases differ in which requests need it, so a proxy in front of the real
// server adds the rules of the stricter ones. The test step `newest-etcd` also runs this file on such a release.
import { once } from 'node:events'
import { createServer, request } from 'node:http'
import type { AddressInfo } from 'node:net'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import type { Finding } from '../../../src/cli/doctor/finding.js'
import { diagnoseEtcd } from '../../../src/cli/stores/etcd/doctor.js'
import { EtcdServer, enableAuth } from '../../servers/etcd.js'
import { createWorkspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

const HOST = '127.0.0.1'
const PERMISSION_DENIED = 'unknown: permission denied'

let server: EtcdServer
beforeAll(async () => {
  server = await EtcdServer.start()
  await enableAuth(server.url) // creates root:r, and app:p, which may use only Holdfast's keys
})
afterAll(() => server?.stop())

/** Returns etcd's error for a request, or undefined to forward the request. */
type ProxyRule = (path: string, isAuthenticated: boolean) => readonly [status: number, message: string] | undefined

const requireAuth: ProxyRule = (path, isAuthenticated) =>
  /maintenance|member/.test(path) && !isAuthenticated ? [400, 'user name is empty'] : undefined

const denyStatus: ProxyRule = (path, isAuthenticated) =>
  requireAuth(path, isAuthenticated) ?? (path.endsWith('/status') ? [403, 'permission denied'] : undefined)

/** Starts a proxy that the CLI takes for a member of the cluster. Returns its `host:port`. */
async function startMemberProxy(rule: ProxyRule, { port }: EtcdServer = server): Promise<string> {
  const proxy = createServer((incoming, response) => {
    const { method, url: path = '', headers } = incoming
    const [status, message] = rule(path, headers.authorization !== undefined) ?? []
    if (status !== undefined) response.writeHead(status).end(JSON.stringify({ message: `etcdserver: ${message}` }))
    else {
      const forwarded = request({ host: HOST, port, method, path, headers }, (reply) =>
        reply.pipe(response.writeHead(reply.statusCode ?? 500, reply.headers)),
      )
      incoming.pipe(forwarded.on('error', () => response.destroy()))
    }
  })

  await once(proxy.listen(0, HOST), 'listening')
  onTestFinished(() => proxy.close().closeAllConnections())
  return `${HOST}:${(proxy.address() as AddressInfo).port}`
}

/** Runs `doctor`, expects it to find no problem, and returns the value of each finding by name. */
async function expectDoctorToPass(url: string): Promise<Record<string, string>> {
  const { code, stdout, stderr } = await runCliInProcess(createWorkspace(), 'doctor', '--json', '--store', url)
  expect(code, stdout + stderr).toBe(0)

  const findings: Finding[] = JSON.parse(stdout).findings
  return Object.fromEntries(findings.map(({ what, read }) => [what, read]))
}

it.each(['app:p', 'root:r'])('run and doctor work on etcd with the credentials %s', async (credentials) => {
  const url = `etcd://${credentials}@${HOST}:${server.port}`

  const result = await createWorkspace().holdfast('run', 'report', '--store', url, '--', 'echo', 'done')

  expect(result).toMatchObject({ code: 0, stdout: 'done\n' })
  expect(await expectDoctorToPass(url)).toMatchObject({ endpoints: '1 of 1 responding' })
})

it('doctor authenticates with each member that requires it', async () => {
  const url = `etcd://root:r@${await startMemberProxy(requireAuth)},${await startMemberProxy(requireAuth)}`

  const findings = await expectDoctorToPass(url)

  expect(findings).toMatchObject({ endpoints: '2 of 2 responding', leader: 'elected', alarms: 'none' })
  expect(Object.values(findings)).not.toContain(PERMISSION_DENIED)
})

it('if the only member denies access to its status, doctor reports the values as unknown and passes', async () => {
  const url = `etcd://app:p@${await startMemberProxy(denyStatus)}`

  expect(await expectDoctorToPass(url)).toMatchObject({
    endpoints: '1 of 1 responding',
    version: PERMISSION_DENIED,
    clusters: PERMISSION_DENIED,
    leader: PERMISSION_DENIED,
    space: PERMISSION_DENIED,
  })
})

it("if one of two members denies access to its status, doctor uses the other member's", async () => {
  const url = `etcd://root:r@${await startMemberProxy(denyStatus)},${await startMemberProxy(requireAuth)}`

  const findings = await expectDoctorToPass(url)

  expect(findings).toMatchObject({ endpoints: '2 of 2 responding', clusters: '1', leader: 'elected' })
})

it('doctor reads a public status from a member that cannot authenticate users because it has no leader', async () => {
  const serverWithoutAuth = await EtcdServer.start()
  onTestFinished(() => serverWithoutAuth.stop())
  const member = await startMemberProxy(
    (path) => (path.includes('/auth/') ? [503, 'no leader'] : undefined),
    serverWithoutAuth,
  )

  const findings = await diagnoseEtcd({ endpoints: [`http://${member}`], user: 'app', password: 'p' })

  expect(findings).toContainEqual(expect.objectContaining({ what: 'endpoints', read: '1 of 1 responding' }))
})

it.each([
  ['missing', '', 'the server requires a user and a password'],
  ['wrong', 'app:tulip@', 'check the user name and password'],
])('if the status requires authentication, ls reports %s credentials and exits with 69', async (_, login, advice) => {
  const url = `etcd://${login}${await startMemberProxy(requireAuth)}`

  const { code, stderr } = await runCliInProcess(createWorkspace(), 'ls', '--store', url)

  expect(code).toBe(69)
  expect(stderr).toContain(advice)
  expect(stderr).not.toContain('tulip')
})
