// The command on an etcd with authentication. Releases differ in the requests that need a login, so a proxy in front of
// the real server adds the rules of the stricter ones. The step newest-etcd also runs this file on such a release.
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
const UNKNOWN = 'unknown: permission denied'

let server: EtcdServer
beforeAll(async () => {
  server = await EtcdServer.start()
  await enableAuth(server.url)
})
afterAll(() => server?.stop())

/** Returns etcd's error for a request, or undefined to pass the request on. */
type Rule = (path: string, hasLogin: boolean) => readonly [status: number, message: string] | undefined

const needsLogin: Rule = (path, hasLogin) =>
  /maintenance|member/.test(path) && !hasLogin ? [400, 'user name is empty'] : undefined
const deniesStatus: Rule = (path, hasLogin) =>
  needsLogin(path, hasLogin) ?? (path.endsWith('/status') ? [403, 'permission denied'] : undefined)

/** Starts a proxy, and returns its host and port. */
async function memberWith(rule: Rule, { port }: EtcdServer = server): Promise<string> {
  const proxy = createServer((incoming, response) => {
    const { method, url: path = '', headers } = incoming
    const [status, message] = rule(path, headers.authorization !== undefined) ?? []
    if (status !== undefined) response.writeHead(status).end(JSON.stringify({ message: `etcdserver: ${message}` }))
    else {
      const passed = request({ host: HOST, port, method, path, headers }, (reply) =>
        reply.pipe(response.writeHead(reply.statusCode ?? 500, reply.headers)),
      )
      incoming.pipe(passed.on('error', () => response.destroy()))
    }
  })
  await once(proxy.listen(0, HOST), 'listening')
  onTestFinished(() => proxy.close().closeAllConnections())
  return `${HOST}:${(proxy.address() as AddressInfo).port}`
}

/** Expects no problem, and returns the value of each finding. */
async function doctor(url: string): Promise<Record<string, string>> {
  const { code, stdout, stderr } = await runCliInProcess(createWorkspace(), 'doctor', '--json', '--store', url)
  expect(code, stdout + stderr).toBe(0)
  const findings: Finding[] = JSON.parse(stdout).findings
  return Object.fromEntries(findings.map(({ what, read }) => [what, read]))
}

it.each(['app:p', 'root:r'])('run and doctor work on the server itself with the login %s', async (login) => {
  const url = `etcd://${login}@${HOST}:${server.port}`
  const result = await createWorkspace().holdfast('run', 'report', '--store', url, '--', 'echo', 'done')
  expect(result).toMatchObject({ code: 0, stdout: 'done\n' })
  expect(await doctor(url)).toMatchObject({ endpoints: '1 of 1 responding' })
})

it('doctor logs in at each member that requires it', async () => {
  const read = await doctor(`etcd://root:r@${await memberWith(needsLogin)},${await memberWith(needsLogin)}`)
  expect(read).toMatchObject({ endpoints: '2 of 2 responding', leader: 'elected', alarms: 'none' })
  expect(Object.values(read)).not.toContain(UNKNOWN)
})

it('doctor reports a denied status as unknown, and finds no problem', async () => {
  expect(await doctor(`etcd://app:p@${await memberWith(deniesStatus)}`)).toMatchObject({
    endpoints: '1 of 1 responding',
    version: UNKNOWN,
    clusters: UNKNOWN,
    leader: UNKNOWN,
    space: UNKNOWN,
  })
})

it('doctor judges by the other members if only one denies its status', async () => {
  const read = await doctor(`etcd://root:r@${await memberWith(deniesStatus)},${await memberWith(needsLogin)}`)
  expect(read).toMatchObject({ endpoints: '2 of 2 responding', clusters: '1', leader: 'elected' })
})

it('doctor reads a status that needs no login from a member on which logins fail', async () => {
  const open = await EtcdServer.start()
  onTestFinished(() => open.stop())
  const member = await memberWith((path) => (path.includes('/auth/') ? [503, 'no leader'] : undefined), open)
  const findings = await diagnoseEtcd({ endpoints: [`http://${member}`], user: 'app', password: 'p' })
  expect(findings).toContainEqual(expect.objectContaining({ what: 'endpoints', read: '1 of 1 responding' }))
})

it.each([
  ['missing', '', 'the server requires a user and a password'],
  ['wrong', 'app:tulip@', 'check the user name and password'],
])('a %s login is reported if the status requires one', async (_, login, advice) => {
  const { code, stderr } = await runCliInProcess(
    createWorkspace(),
    'ls',
    '--store',
    `etcd://${login}${await memberWith(needsLogin)}`,
  )
  expect({ code, stderr }).toEqual({ code: 69, stderr: expect.stringContaining(advice) })
  expect(stderr).not.toContain('tulip')
})
