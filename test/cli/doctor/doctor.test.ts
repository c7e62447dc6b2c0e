// The findings of `holdfast doctor` on Redis and SQLite. The tests provoke them by configuring a real server where
// possible, and otherwise pass fake readings to the functions that rate them.
import { afterAll, afterEach, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { clockFinding, roundTripFinding } from '../../../src/cli/doctor/clock-findings.js'
import type { Finding } from '../../../src/cli/doctor/finding.js'
import { redisPermissionsFinding } from '../../../src/cli/stores/redis/doctor-probe.js'
import { serverFindings } from '../../../src/cli/stores/redis/doctor-server.js'
import { clusterFindings, sentinelFindings } from '../../../src/cli/stores/redis/doctor-topology.js'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { RedisServer, redisCli } from '../../servers/redis.js'
import { waitUntil } from '../../servers/waiting.js'
import { createWorkspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

let server: RedisServer
beforeAll(async () => {
  server = await RedisServer.start()
})
afterAll(() => server.stop())

const configSet = (...settings: string[]) => redisCli(server.port, 'config', 'set', ...settings)

interface Report {
  readonly code: number | null
  readonly findings: readonly Finding[]
  getFinding(what: string): Finding | undefined
}

/** Runs `doctor --json` on Redis, and checks the rules that every report must follow. */
async function runDoctor(query = '', port = server.port, credentials = ''): Promise<Report> {
  const url = `redis://${credentials}127.0.0.1:${port}${query}`
  const { code, stdout, stderr } = await runCliInProcess(createWorkspace(), 'doctor', '--json', '--store', url)
  expect(stderr).toBe('')

  const { findings, problems } = JSON.parse(stdout) as { findings: Finding[]; problems: number }
  expect(problems).toBe(findings.filter(({ level }) => level === 'problem').length)
  expect(code).toBe(problems > 0 ? 78 : 0)

  // A finding has advice exactly if it is not ok, and it refers only to guarantees and assumptions that exist.
  for (const { level, advice, touches, what } of findings) {
    expect(advice === '', `whether the ${level} finding "${what}" has no advice`).toBe(level === 'ok')
    for (const guarantee of touches) expect(guarantee).toMatch(/^(G([1-9]|1[0-3])|A[1-3]|holdSurvives|all)$/)
  }
  return { code, findings, getFinding: (what) => findings.find((finding) => finding.what === what) }
}

describe('doctor on a single Redis server', () => {
  const originalSettings = new Map<string, string>()
  /** Changes a setting until the end of the test. */
  const changeSetting = async (name: string, value: string) => {
    if (!originalSettings.has(name))
      originalSettings.set(name, (await redisCli(server.port, 'config', 'get', name)).split('\n')[1] ?? '')
    await configSet(name, value)
  }
  afterEach(async () => {
    for (const [name, value] of originalSettings) await configSet(name, value)
    originalSettings.clear()
  })

  it('finds no problem on a plain server, exits with 0, and leaves no key behind', async () => {
    const { code, findings, getFinding } = await runDoctor()

    expect(code).toBe(0)
    for (const what of ['version', 'role', 'maxmemory-policy', 'timeout', 'tcp-keepalive', 'clock', 'rights'])
      expect(getFinding(what)).toMatchObject({ level: 'ok' })
    expect(getFinding('clock')?.read).toMatch(/ms (ahead of|behind) this machine \(±[\d.]+ ms\)$/)
    expect(getFinding('round trip')?.read).toMatch(/^median [\d.]+ ms, max [\d.]+ ms$/)

    // On a busy machine one round trip can be slow enough for a note, which starts at about 94 ms.
    const slowestMs = Number(/([\d.]+) ms$/.exec(getFinding('round trip')?.read ?? '')?.[1])
    if (slowestMs < 90) expect(getFinding('round trip')).toMatchObject({ level: 'ok' })

    expect(getFinding('persistence')).toMatchObject({
      level: 'warning',
      read: 'none',
      touches: expect.arrayContaining(['G1', 'A3']),
    })
    expect(getFinding('maxmemory')).toMatchObject({ level: 'note' })
    expect(getFinding('replicas')).toMatchObject({ level: 'note', read: '0 connected, min-replicas-to-write 0' })

    expect(new Set(findings.map(({ what }) => what)).size).toBe(findings.length)
    await waitUntil("doctor's probe key is gone", async () => (await redisCli(server.port, 'keys', '*')) === '')
  })

  it('prints aligned columns, then the advice, then the totals', async () => {
    await changeSetting('maxmemory-policy', 'volatile-ttl')

    const { code, stdout } = await createWorkspace().holdfast('doctor', '--store', `redis://127.0.0.1:${server.port}`)

    expect(code).toBe(78)
    const lines = stdout.split('\n')
    expect(lines[0]).toBe(`redis://127.0.0.1:${server.port}/0`)
    const checkColumn = lines[2]?.indexOf('CHECK') ?? 0
    expect(lines[3]?.slice(checkColumn)).toMatch(/^version /)
    expect(stdout).toMatch(/\nproblem: maxmemory-policy: Redis may evict a held lease/)
    expect(stdout).toMatch(/only\s+holds\s+a\s+cache,\s+it\s+may\s+evict/)

    // The level of the round trip depends on the load of this machine.
    const totalsByRoundTripLevel: Record<string, string> = {
      ok: '1 warning, 2 notes',
      note: '1 warning, 3 notes',
      warning: '2 warnings, 2 notes',
    }
    const [, roundTripLevel = ''] = /^(\w+) +round trip /m.exec(stdout) ?? []
    expect(stdout).toMatch(new RegExp(`\\n1 problem, ${totalsByRoundTripLevel[roundTripLevel]}\\n$`))
  })

  it('reports the refusal of an evicting server as its only problem, which allowEviction makes a warning', async () => {
    await changeSetting('maxmemory', '100mb')
    await changeSetting('maxmemory-policy', 'volatile-lru')

    const problems = (await runDoctor()).findings.filter(({ level }) => level === 'problem')
    expect(problems).toMatchObject([
      { what: 'maxmemory-policy', advice: expect.stringMatching(/Holdfast refuses .*noeviction.*allowEviction/) },
    ])

    const { code, getFinding } = await runDoctor('?allowEviction=true')
    expect(getFinding('maxmemory-policy')).toMatchObject({ level: 'warning' })
    expect(code).toBe(0)
  })

  it.each([
    ['maxmemory-policy', 'allkeys-lru', 'problem', /evict fencing tokens/],
    ['maxmemory-policy', 'volatile-lru', 'problem', /nothing is evicted while maxmemory is 0/],
    ['timeout', '60', 'note', /an idle process must reconnect/],
    ['tcp-keepalive', '0', 'warning', /pile up at the server/],
    ['client-output-buffer-limit', 'pubsub 1000 500 60', 'warning', /notifications can disconnect a process/],
  ])('rates the setting %s %s as a %s', async (name, value, level, advice) => {
    await changeSetting(name, value)

    expect((await runDoctor()).getFinding(name)).toMatchObject({ level, advice: expect.stringMatching(advice) })
  })

  it.each([
    ['save', { save: '3600 1' }, 'appendonly no, save 3600 1', 'warning'],
    ['everysec', { appendonly: 'yes', appendfsync: 'everysec' }, 'appendonly yes, appendfsync everysec', 'note'],
    ['no', { appendonly: 'yes', appendfsync: 'no' }, 'appendonly yes, appendfsync no', 'warning'],
    ['always', { appendonly: 'yes', appendfsync: 'always' }, 'appendonly yes, appendfsync always', 'ok'],
  ] as const)('rates how well the persistence mode "%s" keeps leases', async (_, settings, read, level) => {
    for (const [name, value] of Object.entries(settings)) await changeSetting(name, value)

    expect((await runDoctor()).getFinding('persistence')).toMatchObject({ read, level })
  })

  it('rates maxmemory as ok, and as a warning once it is nearly reached', async () => {
    await changeSetting('maxmemory', '1gb')
    expect((await runDoctor()).getFinding('maxmemory')).toMatchObject({
      level: 'ok',
      read: expect.stringMatching(/^1024 MiB, \d+ % used$/),
    })

    const usedBytes = Number(/used_memory:(\d+)/.exec(await redisCli(server.port, 'info', 'memory'))?.[1])
    await changeSetting('maxmemory', String(usedBytes + 20_000))
    const finding = (await runDoctor()).getFinding('maxmemory')
    expect(finding?.level).toBe('warning')
    expect(finding?.advice).toContain('cannot grant leases')
    expect(finding?.advice, 'a full server still renews leases').not.toContain('renew')
  })

  it('compares the connected replicas with the required ones, and rejects a replica as the store', async () => {
    // No replica, although the server and then the URL require one.
    await changeSetting('min-replicas-to-write', '1')
    expect((await runDoctor()).getFinding('replicas')).toMatchObject({
      level: 'problem',
      advice: expect.stringMatching(/NOREPLICAS/),
    })
    await changeSetting('min-replicas-to-write', '0')
    expect((await runDoctor('?replicas=1')).getFinding('replicas')).toMatchObject({
      level: 'problem',
      advice: expect.stringMatching(/replicas=1, and fewer are connected/),
    })

    // One replica. If none is required, a partitioned primary keeps granting leases. If one is required, none is left
    // after a failover.
    const replica = await RedisServer.startReplicaOf(server)
    try {
      expect((await runDoctor()).getFinding('replicas')).toMatchObject({
        level: 'warning',
        read: '1 connected, min-replicas-to-write 0',
        advice: expect.stringMatching(/keeps granting leases while a replica is promoted; with replicas=1/),
      })
      expect((await runDoctor('?replicas=1')).getFinding('replicas')).toMatchObject({
        level: 'note',
        advice: expect.stringMatching(/after a failover.* every acquire fails/),
      })
      await changeSetting('min-replicas-to-write', '1')
      expect((await runDoctor()).getFinding('replicas')).toMatchObject({
        level: 'warning',
        read: '1 connected, min-replicas-to-write 1 within 10 s',
        advice: expect.stringMatching(/after a failover.* your application's writes fail/),
      })

      // Two replicas, so that one is left after a failover.
      const secondReplica = await RedisServer.startReplicaOf(server)
      onTestFinished(() => secondReplica.stop())
      expect((await runDoctor()).getFinding('replicas')).toMatchObject({ level: 'note' })
      expect((await runDoctor('?replicas=1')).getFinding('replicas')).toMatchObject({ level: 'ok' })

      // The URL points at a replica.
      const { getFinding, code } = await runDoctor('', replica.port)
      expect(code).toBe(78)
      expect(getFinding('role')).toMatchObject({ level: 'problem', read: `replica of 127.0.0.1:${server.port}` })
      expect(getFinding('rights')).toBeUndefined()
    } finally {
      await replica.stop()
    }
  })
})

describe('doctor as a Redis user with limited permissions', () => {
  const documentedRules =
    '~holdfast:* &holdfast:* +evalsha +eval +get +getrange +set +setrange +del +type +pttl +time +publish +subscribe +unsubscribe +scan +info +wait'

  const runDoctorAsUser = async (name: string, ...extraRules: string[]) => {
    await redisCli(
      server.port,
      'acl',
      'setuser',
      name,
      'reset',
      'on',
      '>pw',
      ...documentedRules.split(' '),
      ...extraRules,
    )
    return runDoctor('', server.port, `${name}:pw@`)
  }

  it('the documented ACL is enough, and settings that need CONFIG are reported as unknown', async () => {
    const { code, getFinding } = await runDoctorAsUser('enough')

    expect(getFinding('rights')).toMatchObject({ level: 'ok' })
    expect(code).toBe(0)
    for (const what of ['timeout', 'tcp-keepalive', 'client-output-buffer-limit'])
      expect(getFinding(what)).toMatchObject({ level: 'note', read: expect.stringMatching(/^unknown: /) })

    // These values are also in INFO.
    expect(getFinding('maxmemory-policy')).toMatchObject({ level: 'ok', read: 'noeviction' })
    expect(getFinding('persistence')).toMatchObject({ level: 'warning', read: 'appendonly no, save unknown' })
    expect(getFinding('replicas')).toMatchObject({ read: '0 connected, min-replicas-to-write unknown' })
  })

  it('without INFO and CONFIG, unreadable settings are not rated ok', async () => {
    const { getFinding } = await runDoctorAsUser('blind', '-info')

    expect(getFinding('identity')).toMatchObject({ level: 'note', advice: expect.stringContaining('a cache can miss') })
    for (const what of ['version', 'role', 'maxmemory', 'persistence'])
      expect(getFinding(what)).toMatchObject({ level: 'note' })
    expect(getFinding('maxmemory-policy')).toMatchObject({
      level: 'warning',
      read: expect.stringMatching(/^unknown: /),
    })
  })

  it.each([
    ['-evalsha', /cannot acquire, join the queue, .*inspect/],
    ['-subscribe', /cannot subscribe$/],
    ['-publish', /cannot wake a waiter$/],
    ['-scan', /cannot list$/],
    ['-time', /cannot acquire/],
    ['resetchannels', /cannot .*subscribe/],
    ['resetkeys', /cannot acquire/],
  ])('names the operations that the ACL rule %s prevents', async (rule, read) => {
    const { code, getFinding } = await runDoctorAsUser('poor', rule)

    expect(code).toBe(78)
    expect(getFinding('rights')).toMatchObject({
      level: 'problem',
      read: expect.stringMatching(read),
      advice: expect.stringMatching(/the ACL needs \+evalsha|ls needs \+scan/),
    })
  })
})

describe('doctor on SQLite', () => {
  it('reports a file that does not exist yet, and later its journal mode and file system', async () => {
    const workspace = createWorkspace()
    expect((await workspace.holdfast('doctor')).stdout).toMatch(/version +SQLite 3\..*\nnote +file +not created yet/)

    await workspace.holdfast('run', 'k', '--', 'true')
    const { code, stdout } = await workspace.holdfast('doctor')
    expect(code).toBe(0)
    expect(stdout).toMatch(/ok +version +SQLite 3\./)
    expect(stdout).toMatch(/ok +journal mode +wal +G1/)
    expect(stdout).toMatch(/ file system +\w+ /)
  })
})

describe("doctor's findings for fake readings", () => {
  const fakeSnapshot = (info: Record<string, string>, settings: Record<string, string> = {}) => ({
    info: new Map(Object.entries(info)),
    setting: (name: string) => settings[name],
  })
  const findServerFinding = (what: string, ...args: Parameters<typeof fakeSnapshot>) =>
    serverFindings(fakeSnapshot(...args), { replicas: 0, failsOver: false }).find((finding) => finding.what === what)

  it.each([
    [{ redis_version: '6.0.16' }, 'problem', '6.0.16'],
    [{ redis_version: '6.2.0' }, 'ok', '6.2.0'],
    [{ redis_version: '7.2.4', server_name: 'valkey' }, 'note', '7.2.4 (Valkey)'],
    [{ redis_version: '7.2.4', server_name: 'valkey', valkey_version: '9.1.0' }, 'ok', '9.1.0 (Valkey)'],
    [{ redis_version: '7.2.4', server_name: 'valkey', valkey_version: '9.3.0' }, 'ok', '9.3.0 (Valkey)'],
    [{ redis_version: '7.2.4', server_name: 'valkey', valkey_version: '10.0.0' }, 'note', '10.0.0 (Valkey)'],
    [{ redis_version: '7.0.15' }, 'ok', '7.0.15'],
    [{ redis_version: '8.0.3' }, 'ok', '8.0.3'],
    [{ redis_version: '8.8.0' }, 'ok', '8.8.0'],
    [{ redis_version: '9.0.0' }, 'note', '9.0.0'],
    [{ redis_version: '10.0.0' }, 'note', '10.0.0'],
  ])('the Redis version %j gets the level %s', (info, level, read) => {
    expect(findServerFinding('version', info)).toMatchObject({ level, read })
  })

  it('an eviction policy is a problem, and its finding counts the evicted keys', () => {
    expect(findServerFinding('maxmemory-policy', { maxmemory_policy: 'allkeys-lfu', evicted_keys: '7' })).toMatchObject(
      {
        level: 'problem',
        read: 'allkeys-lfu, 7 keys evicted so far',
      },
    )
  })

  it.each([
    ['maxmemory-policy', 'maxmemory_policy'],
    ['maxmemory', 'maxmemory'],
    ['persistence', 'aof_enabled'],
  ])('%s is reported as unknown if the provider leaves %s empty', (what, field) => {
    expect(findServerFinding(what, { [field]: '' })?.read).toMatch(/^unknown/)
  })

  it('a failed write to the append-only file is a problem', () => {
    expect(
      findServerFinding('persistence', { aof_last_write_status: 'err' }, { appendonly: 'yes', appendfsync: 'always' }),
    ).toMatchObject({ level: 'problem' })
  })

  it('a clock offset is a warning only if it exceeds a second plus the measurement error', () => {
    expect(clockFinding({ offsetMs: -1_500, errorMs: 400, roundTripsMs: [] })).toMatchObject({
      level: 'warning',
      read: '1500.0 ms behind this machine (±400.0 ms)',
    })
    expect(clockFinding({ offsetMs: -1_300, errorMs: 400, roundTripsMs: [] }).level).toBe('ok')
  })

  it('a round trip is a note if it is too slow for the shortest TTL, and a warning if for the default TTL', () => {
    // A TTL should last 32 round trips. That allows 93.75 ms for the shortest TTL (3 s), and 937.5 ms for 30 s.
    const levelFor = (slowestMs: number) =>
      roundTripFinding({ offsetMs: 0, errorMs: 0, roundTripsMs: [1, 2, slowestMs] }).level

    expect([3, 93, 95, 900, 1_000].map(levelFor)).toEqual(['ok', 'ok', 'note', 'note', 'warning'])
  })

  it('a Cluster whose state this user may not read is a note, but a lost connection is an error', async () => {
    const findingsAfterError = (message: string) =>
      clusterFindings(() => Promise.reject(new Error(message)), fakeSnapshot({}))

    expect(await findingsAfterError('NOPERM no permissions')).toMatchObject([
      { level: 'note', advice: 'cluster_state must be ok' },
    ])
    await expect(findingsAfterError('Connection is closed.')).rejects.toThrow('Connection is closed.')
  })

  it('a subscription that is never confirmed is a problem', async () => {
    const store = { ...memoryStore(), async *watch() {} }

    const finding = await redisPermissionsFinding({
      store,
      prefix: '',
      send: async () => 'me',
      replicas: 0,
      publish: async () => {},
      remove: async () => {},
    })
    await store.close()

    expect(finding).toMatchObject({
      level: 'problem',
      read: 'user "me" cannot subscribe',
      advice: 'no subscription within 3 s: check that the server and any proxy allow pub/sub',
    })
  })

  it('reports sentinels that disagree, are too few, consider the primary down, or are misconfigured', async () => {
    const healthyFields = {
      ip: '10.0.0.1',
      port: '1',
      'num-other-sentinels': '2',
      quorum: '2',
      'down-after-milliseconds': '1000',
    }
    const fakeSentinel = (overrides: object) => ({
      where: 'a',
      send: async () => Object.entries({ ...healthyFields, 'failover-timeout': '5000', ...overrides }).flat(),
    })
    /** Each argument stands for one sentinel, and holds the fields in which it differs from a healthy one. */
    const levelsFor = async (...sentinels: object[]) =>
      (await sentinelFindings(sentinels.map(fakeSentinel), 'x')).map(({ level }) => level)

    expect(await levelsFor({}, {})).toEqual(['ok', 'ok'])
    expect(await levelsFor({}, { port: '2' })).toEqual(['ok', 'ok', 'problem'])
    expect(await levelsFor({ 'num-other-sentinels': '1' })).toEqual(['warning'])
    expect(await levelsFor({ flags: 'master,s_down' })).toEqual(['problem'])
    expect(await levelsFor({ quorum: '1' })).toEqual(['note'])
    expect(await levelsFor({ quorum: '4' })).toEqual(['problem'])
    expect(await levelsFor({ 'down-after-milliseconds': '30000' })).toEqual(['note'])
  })

  it.each([
    { quorum: 2, sentinelCount: 1 },
    { quorum: 3, sentinelCount: 2 },
  ])(
    'a sentinel quorum of $quorum out of $sentinelCount is a problem, because it prevents any failover',
    async ({ quorum, sentinelCount }) => {
      const send = async () => ['quorum', String(quorum), 'num-other-sentinels', String(sentinelCount - 1)]

      const findings = await sentinelFindings([{ where: 'a', send }], 'primary')

      expect(findings).toMatchObject([{ level: 'problem', advice: expect.stringContaining('there is no failover') }])
    },
  )
})
