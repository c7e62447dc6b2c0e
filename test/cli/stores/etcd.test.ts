// The CLI on a real etcd: URLs, `run` and `doctor`.
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { diagnoseEtcd, leaderFinding, versionFinding } from '../../../src/cli/stores/etcd/doctor.js'
import { EtcdServer, etcdctl, postToGateway } from '../../servers/etcd.js'
import { createWorkspace, type Workspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

describe('the CLI on etcd', () => {
  let server: EtcdServer
  beforeAll(async () => {
    server = await EtcdServer.start()
  })
  afterAll(() => server?.stop())

  const createEtcdWorkspace = (): Workspace => {
    const workspace = createWorkspace()
    workspace.env.HOLDFAST_STORE = `etcd://127.0.0.1:${server.port}`
    return workspace
  }

  it('run executes a command under a lease, whose record etcdctl can show', async () => {
    const result = await createEtcdWorkspace().holdfast('run', 'report', '--', 'echo', 'done')

    expect(result).toMatchObject({ code: 0, stdout: 'done\n' })
    expect(await etcdctl(server.url, 'get', '--print-value-only', 'holdfast/r/report')).toContain('"holder"')
  })

  it('doctor reports the version, alarms, leader, members and privileges of a healthy cluster', async () => {
    const { code, stdout } = await createEtcdWorkspace().holdfast('doctor')

    expect(code).toBe(0)
    for (const finding of [/etcd 3\./, /alarms/, /leader/, /1 voting/, /rights of this user/])
      expect(stdout).toMatch(finding)
  })

  it('doctor reports an active alarm as a problem, and says how to clear it', async () => {
    // The gateway takes the member's id as a decimal number.
    const memberID = BigInt(`0x${await server.readMemberId()}`).toString()
    const setAlarm = (action: string) =>
      postToGateway(server.url, '/v3/maintenance/alarm', { action, memberID, alarm: 'NOSPACE' })

    await setAlarm('ACTIVATE')
    const { code, stdout } = await runCliInProcess(createEtcdWorkspace(), 'doctor')
    await setAlarm('DEACTIVATE')

    expect(code).toBe(78)
    expect(stdout).toMatch(/problem +alarms +NOSPACE/)
    expect(stdout).toContain('etcdctl alarm disarm')
  })

  it('doctor reports the members and the alarms as unknown if the requests for them are rejected', async () => {
    // The endpoint has a path that does not exist, so etcd rejects every request.
    const findings = await diagnoseEtcd({ endpoints: [`${server.url}/nothing`] })

    const unknownNames = findings.filter(({ read }) => read === 'unknown: permission denied').map(({ what }) => what)
    expect(unknownNames).toEqual(['members', 'alarms'])
  })

  it.each([
    ['etcd://me:secret@db/a', /must not have a path/],
    ['etcd://me@db', /both a user and a password/],
    ['etcd://db?nothing=1', /no parameter/],
  ])('the invalid URL %s exits with 64, and no password is printed', async (url, message) => {
    const { code, stderr } = await runCliInProcess(createWorkspace(), 'ls', '--store', url)

    expect(code).toBe(64)
    expect(stderr).toMatch(message)
    expect(stderr).not.toContain('secret')
  })
})

it('doctor reports a problem for exactly the etcd versions that can lose writes', () => {
  const levelByVersion = ['3.4.21', '3.4.22', '3.5.2', '3.5.5', '3.5.6', '3.6.0'].map((version) => [
    version,
    versionFinding([{ version }]).level,
  ])

  expect(levelByVersion.filter(([, level]) => level !== 'ok')).toEqual([
    ['3.4.21', 'problem'],
    ['3.5.2', 'problem'],
    ['3.5.5', 'problem'],
  ])
})

it.each([
  [['7', '0'], 'some members have no leader'], // the id 0 means no leader
  [['7', '8'], 'members report different leaders'],
])('doctor reports a problem if the members have the leader ids %j', (leaderIds, read) => {
  expect(leaderFinding(leaderIds.map((leader) => ({ leader })))).toMatchObject({ level: 'problem', read })
})
