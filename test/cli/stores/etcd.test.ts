// The command line on a real etcd: URLs, the everyday commands, and doctor.
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { diagnoseEtcd, leaderFinding, versionFinding } from '../../../src/cli/stores/etcd/doctor.js'
import { EtcdServer, etcdctl, postToGateway } from '../../servers/etcd.js'
import { createWorkspace, type Workspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

describe('etcd:', () => {
  let server: EtcdServer
  beforeAll(async () => {
    server = await EtcdServer.start()
  })
  afterAll(() => server?.stop())
  const here = (): Workspace => {
    const at = createWorkspace()
    at.env.HOLDFAST_STORE = `etcd://127.0.0.1:${server.port}`
    return at
  }

  it('runs a command under a lease, and shows it', async () => {
    const { code, stdout } = await here().holdfast('run', 'report', '--', 'echo', 'done')
    expect({ code, stdout }).toMatchObject({ code: 0, stdout: 'done\n' })
    expect(await etcdctl(server.url, 'get', '--print-value-only', 'holdfast/r/report')).toContain('"holder"')
  })

  it('doctor reads the cluster', async () => {
    const { code, stdout } = await here().holdfast('doctor')
    expect(code).toBe(0)
    for (const what of [/etcd 3\./, /alarms/, /leader/, /1 voting/, /rights of this user/]) expect(stdout).toMatch(what)
  })

  it('doctor reports an alarm, and how to clear it', async () => {
    const memberID = BigInt(`0x${await server.readMemberId()}`).toString()
    const alarm = (action: string) =>
      postToGateway(server.url, '/v3/maintenance/alarm', { action, memberID, alarm: 'NOSPACE' })
    await alarm('ACTIVATE')
    const { code, stdout } = await runCliInProcess(here(), 'doctor')
    await alarm('DEACTIVATE')
    expect(code).toBe(78)
    expect(stdout).toMatch(/problem +alarms +NOSPACE/)
    expect(stdout).toContain('etcdctl alarm disarm')
  })

  it('doctor reports the members and the alarms as unknown if the requests for them are refused', async () => {
    const findings = await diagnoseEtcd({ endpoints: [`${server.url}/nothing`] })
    const unknown = findings.filter(({ read }) => read === 'unknown: permission denied').map(({ what }) => what)
    expect(unknown).toEqual(['members', 'alarms'])
  })

  it.each([
    ['etcd://me:secret@db/a', /must not have a path/],
    ['etcd://me@db', /both a user and a password/],
    ['etcd://db?nothing=1', /no parameter/],
  ])('%s is refused', async (wrong, why) => {
    const { code, stderr } = await runCliInProcess(createWorkspace(), 'ls', '--store', wrong)
    expect(code).toBe(64)
    expect(stderr).toMatch(why)
    expect(stderr).not.toContain('secret')
  })
})

it('doctor names the versions of etcd that lose writes', () => {
  const levels = ['3.4.21', '3.4.22', '3.5.2', '3.5.5', '3.5.6', '3.6.0'].map((version) => [
    version,
    versionFinding([{ version }]).level,
  ])
  expect(levels.filter(([, level]) => level !== 'ok')).toEqual([
    ['3.4.21', 'problem'],
    ['3.5.2', 'problem'],
    ['3.5.5', 'problem'],
  ])
})

it.each([
  [['7', '0'], 'some members have no leader'],
  [['7', '8'], 'members report different leaders'],
])('doctor reports a problem if the members name the leaders %j', (leaders, read) => {
  expect(leaderFinding(leaders.map((leader) => ({ leader })))).toMatchObject({ level: 'problem', read })
})
