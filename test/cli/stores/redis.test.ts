// The commands on real Redis servers: standalone, with TLS, on a socket, with Sentinel, in a Cluster, as a quorum.
import { execFileSync } from 'node:child_process'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { SOAK } from '../../runner/soak.js'
import { freePort } from '../../servers/ports.js'
import { programPath } from '../../servers/programs.js'
import { RedisCluster, RedisReplication, RedisServer, redisCli } from '../../servers/redis.js'
import { waitUntil } from '../../servers/waiting.js'
import {
  CLI_PATH,
  createWorkspace,
  heartbeatCommand,
  isProcessAlive,
  type OnTestFinished,
  parseOrderedTokens,
  releaseHolders,
  SHORT_TTL,
  type Workspace,
  waitForNoProcess,
} from '../harness.js'
import { runCliInProcess } from '../in-process.js'

const SECRET = 'pa/ss@wörd,%'

let server: RedisServer
beforeAll(async () => {
  server = await RedisServer.start()
  await redisCli(server.port, 'acl', 'setuser', 'worker', 'on', `>${SECRET}`, 'allkeys', 'allchannels', 'allcommands')
})
afterAll(() => server.stop())

const urlOf = (port: number) => `redis://127.0.0.1:${port}`

/** A test folder that uses this store. */
function placeOn(url: string, onTestFinished?: OnTestFinished): Workspace {
  const at = createWorkspace(onTestFinished)
  at.env.HOLDFAST_STORE = url
  return at
}

/** Each test has a database of its own. */
let databases = 0
const own = () => `${urlOf(server.port)}/${++databases}`

const holding = ['sh', '-c', 'echo "$HOLDFAST_TOKEN" >> started; while [ ! -e go ]; do sleep 0.05; done']

describe('on one server', () => {
  it('run, ls, show, watch and revoke work as on SQLite', async () => {
    const at = placeOn(own())
    const watch = at.start('watch', 'jobs/k')
    await waitUntil('it watches', () => watch.stdout().includes('unknown'))
    const run = at.start('run', 'jobs/k', '--holder', 'first', '--', ...holding)
    await waitUntil('it runs', () => at.lines('started').length > 0)
    const waiting = at.start('run', 'jobs/k', '--holder', 'second', '--wait', '1m', '--', 'true')
    await waitUntil('it is seen to wait', () => /1 waiting/.test(watch.stdout()))
    expect((await runCliInProcess(at, 'ls', '--prefix', 'jobs/')).stdout).toMatch(
      /\njobs\/k +first +\d+ +[\d.]+ s +1 +second +[\d.]+ \w+\n$/,
    )
    expect((await runCliInProcess(at, 'ls', '--prefix', 'other/')).stderr).toBe('holdfast: no leases are held\n')
    const shown = JSON.parse((await runCliInProcess(at, 'show', 'jobs/k', '--json')).stdout) as {
      token: number
      claim?: string
    }
    expect(shown.token).toBe(Number(at.lines('started')[0]))
    expect(shown).not.toHaveProperty('claim')
    expect((await runCliInProcess(at, 'show', 'none')).code).toBe(1)
    expect((await runCliInProcess(at, 'revoke', 'jobs/k', '--force')).code).toBe(0)
    expect((await waiting.exited).code).toBe(0)
    releaseHolders(at)
    expect((await run.exited).code).toBe(79)
    watch.kill('SIGINT')
    expect(await watch.exited).toMatchObject({ code: 0, stderr: '' })
    await waitForNoProcess(at)
  })

  it.concurrent.for(SOAK ? ['obeys', 'ignores'] : ['ignores'])(
    'holders do not overlap when one is stopped past its ttl, with a command that %s SIGTERM',
    async (reaction, { expect, onTestFinished }) => {
      const at = placeOn(own(), onTestFinished)
      const run = at.start('run', 'k', ...SHORT_TTL, '--', ...heartbeatCommand({ stubborn: reaction === 'ignores' }))
      await waitUntil('it writes', () => at.lines('beats').length > 0)
      const command = at.processes().find(({ command }) => command.startsWith('sh -c'))?.pid ?? 0
      run.kill('SIGSTOP')
      const write = 'echo "$HOLDFAST_TOKEN" >> beats'
      expect((await at.holdfast('run', 'k', '--wait', '1m', '--', 'sh', '-c', write)).code).toBe(0)
      expect(isProcessAlive(command)).toBe(false)
      run.kill('SIGCONT')
      expect((await run.exited).code).toBe(79)
      expect(parseOrderedTokens(at.lines('beats'))).toHaveLength(2)
    },
  )

  it.concurrent('the command is ended within its ttl when the server dies for good, and nothing hangs', async ({
    expect,
    onTestFinished,
  }) => {
    const mortal = await RedisServer.start()
    try {
      const at = placeOn(urlOf(mortal.port), onTestFinished)
      const run = at.start('run', 'k', ...SHORT_TTL, '--', ...heartbeatCommand())
      await waitUntil('it writes', () => at.lines('beats').length > 0)
      await mortal.kill()
      const { code, stderr } = await run.exited
      expect(code).toBe(79)
      expect(stderr.split('\n').filter((line) => line !== '' && !line.startsWith('holdfast: '))).toEqual([])
      await waitForNoProcess(at)
    } finally {
      await mortal.stop()
    }
  })

  it.concurrent('watch ends with 69 in one line when the server dies under it', async ({ expect, onTestFinished }) => {
    const mortal = await RedisServer.start()
    try {
      const watch = placeOn(urlOf(mortal.port), onTestFinished).start('watch', 'k')
      await waitUntil('it watches', () => watch.stdout().includes('unknown'))
      await mortal.kill()
      expect(await watch.exited).toMatchObject({ code: 69, stderr: expect.stringMatching(/^holdfast: [^\n]*\n$/) })
    } finally {
      await mortal.stop()
    }
  })

  it('runs the demo with the fence of Redis, and leaves only the record of its lease', async () => {
    const at = placeOn(own())
    const { code, stdout, stderr } = await at.holdfast('demo', '--store')
    expect({ code, stderr }).toEqual({ code: 0, stderr: '' })
    expect(stdout).toMatch(/writes to the fenced record: rejected as stale, because the fence has seen token/)
    expect((await redisCli({ port: server.port, db: databases }, 'keys', '*')).split('\n').sort()).toEqual([
      'holdfast:\0floor',
      expect.stringMatching(/^holdfast:holdfast-demo-[0-9a-f]+$/),
    ])
    expect(at.processes()).toEqual([])
  })

  it.each<NodeJS.Signals>(SOAK ? ['SIGTERM', 'SIGKILL'] : ['SIGKILL'])(
    'clears the demo away when %s ends it',
    async (signal) => {
      const at = placeOn(own())
      const demo = at.start('demo', '--store')
      await waitUntil('a is frozen', () => demo.stdout().includes('b waits for it'))
      demo.kill(signal)
      await demo.exited
      await waitForNoProcess(at)
      expect(await redisCli({ port: server.port, db: databases }, 'keys', '*fence*')).toBe('')
    },
  )

  it('has a prefix of its own in the URL', async () => {
    const url = own()
    const at = placeOn(`${url}?holdfast.prefix=%7Bbilling%7D%3A`)
    expect((await at.holdfast('run', 'k', '--', 'true')).code).toBe(0)
    const keys = (await redisCli({ port: server.port, db: databases }, 'keys', '*')).split('\n')
    expect(keys.sort()).toEqual(['{billing}:\0floor', '{billing}:k'])
    expect((await runCliInProcess(at, 'ls', '--all', '--store', url)).stdout).not.toContain('k ')
  })
})

describe('a password', () => {
  const withPassword = () => `redis://worker:${encodeURIComponent(SECRET)}@127.0.0.1:${server.port}/${++databases}`

  it('is decoded, and stands in no list of processes', async () => {
    const at = placeOn(withPassword())
    const run = at.start('run', 'k', '--', ...holding)
    await waitUntil('it runs', () => at.lines('started').length > 0)
    expect(at.processes().length).toBeGreaterThanOrEqual(3)
    for (const { command } of at.processes()) expect(command).not.toContain('wörd')
    releaseHolders(at)
    expect(await run.exited).toMatchObject({ code: 0, stderr: '', stdout: '' })
  })

  it.each(['', '1'])('is not repeated when it is wrong, with HOLDFAST_DEBUG=%j', async (debug) => {
    const at = placeOn(`redis://worker:wrong-secret@127.0.0.1:${server.port}`)
    at.env.HOLDFAST_DEBUG = debug
    const { code, stdout, stderr } = await at.holdfast('ls')
    expect({ code, stdout }).toEqual({ code: 69, stdout: '' })
    expect(stderr).toMatch(
      /^holdfast: cannot reach redis:\/\/127\.0\.0\.1:\d+\/0: WRONGPASS .*check the user name and password in the URL\n/,
    )
    expect(stderr).not.toContain('wrong-secret')
    if (debug === '') expect(stderr.trimEnd().split('\n')).toHaveLength(1)
    else expect(stderr).toMatch(/\n +at /)
  })
})

describe('a server that cannot be used gives 69 in one line:', () => {
  /** A concurrent test passes its `onTestFinished`, and gets a process of its own. */
  const failing = async (url: string, onTestFinished?: OnTestFinished) => {
    const [at, args] = [placeOn(url, onTestFinished), ['run', 'k', '--', 'true']]
    const { code, stdout, stderr } = await (onTestFinished ? at.holdfast(...args) : runCliInProcess(at, ...args))
    expect({ code, stdout }).toEqual({ code: 69, stdout: '' })
    expect(stderr).toMatch(/^holdfast: cannot reach [^\n]*\n$/)
    return stderr
  }

  it.concurrent.for([
    ['sentinels that are not there', 'redis+sentinel://HOST/x', /check the addresses of the sentinels/],
    ['a Cluster that is not there', 'redis+cluster://HOST', /none of the servers in the URL can be reached/],
    ['a socket that is not there', 'redis://?socket=SOCKET', /ENOENT/],
    ['a quorum without a majority', 'quorum:redis://HOST/1,redis://HOST/2', /no majority \(2\) of its 2 nodes/],
  ] as const)('%s', async ([, pattern, message], { expect, onTestFinished }) => {
    const socket = createWorkspace(onTestFinished).file('missing.sock')
    const url = pattern.replace('SOCKET', socket).replaceAll('HOST', `127.0.0.1:${await freePort()}`)
    expect(await failing(url, onTestFinished)).toMatch(message)
  })

  it.concurrent('one that hangs', async ({ expect, onTestFinished }) => {
    const hung = await RedisServer.start()
    try {
      await hung.freeze()
      expect(await failing(urlOf(hung.port), onTestFinished)).toMatch(/no response within 5 s/)
    } finally {
      await hung.stop()
    }
  })

  it('a database that it does not have: nothing is kept in another one', async () => {
    expect(await failing(`${urlOf(server.port)}/99`)).toMatch(/DB index is out of range; check the database number/)
    expect(await redisCli(server.port, 'keys', '*')).toBe('')
  })

  it('one that is no Cluster', async () => {
    expect(await failing(`redis+cluster://127.0.0.1:${server.port}`)).toMatch(
      /not part of a Redis Cluster: use a redis: URL/,
    )
  })

  it('a replica, when it is asked to write', async () => {
    const replica = await RedisServer.start('--replicaof', '127.0.0.1', String(server.port))
    try {
      const { code, stderr } = await placeOn(urlOf(replica.port)).holdfast('run', 'k', '--wait', '0s', '--', 'true')
      expect(code).toBe(69)
      expect(stderr).toMatch(/this server is a replica/)
    } finally {
      await replica.stop()
    }
  })
})

describe('TLS and sockets', () => {
  it('rediss: trusts the authority that the URL names, and no other', async () => {
    const at = createWorkspace()
    const [cert, key] = [at.file('cert.pem'), at.file('key.pem')]
    execFileSync(
      programPath('openssl'),
      [
        ...['req', '-x509', '-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:prime256v1', '-nodes', '-days', '2'],
        ...[
          '-subj',
          '/CN=localhost',
          '-addext',
          'subjectAltName=DNS:localhost,IP:127.0.0.1',
          '-keyout',
          key,
          '-out',
          cert,
        ],
      ],
      { stdio: 'ignore' },
    )
    const port = await freePort()
    const secure = await RedisServer.start(
      ...['--tls-port', String(port), '--tls-cert-file', cert, '--tls-key-file', key, '--tls-ca-cert-file', cert],
    )
    try {
      const store = (query: string) => `rediss://127.0.0.1:${port}${query}`
      const mine = `?ca=${encodeURIComponent(cert)}&cert=${encodeURIComponent(cert)}&key=${encodeURIComponent(key)}`
      expect(await at.holdfast('run', 'k', '--store', store(mine), '--', 'true')).toMatchObject({ code: 0, stderr: '' })
      const { code, stderr } = await runCliInProcess(at, 'ls', '--store', store(''))
      expect(code).toBe(69)
      expect(stderr).toMatch(/certificate.*\?ca=FILE, or /)
    } finally {
      await secure.stop()
    }
  })

  it('rediss: accepts a self-signed certificate for another name only if a parameter says so', async () => {
    const at = createWorkspace()
    const [cert, key] = [at.file('cert.pem'), at.file('key.pem')]
    const request = 'req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=other'
    execFileSync(programPath('openssl'), [...request.split(' '), '-keyout', key, '-out', cert], { stdio: 'ignore' })
    const port = await freePort()
    const secure = await RedisServer.start(
      ...['--tls-port', String(port), '--tls-cert-file', cert, '--tls-key-file', key, '--tls-auth-clients', 'no'],
    )
    try {
      const ls = (query: string) => runCliInProcess(at, 'ls', '--store', `rediss://127.0.0.1:${port}?${query}`)
      const ca = `ca=${encodeURIComponent(cert)}`
      const refused = (advice: string) => ({ code: 69, stderr: expect.stringContaining(advice) })
      expect(await ls('ssl_cert_reqs=none')).toMatchObject({ code: 0 })
      expect(await ls(`${ca}&ssl_check_hostname=false`)).toMatchObject({ code: 0 })
      expect(await ls(ca)).toMatchObject(refused('ssl_check_hostname=false'))
      expect(await ls('ssl_check_hostname=false')).toMatchObject(refused('ssl_cert_reqs=none'))
    } finally {
      await secure.stop()
    }
  })

  it('redis://?socket= is a socket of this machine', async () => {
    const at = createWorkspace()
    const local = await RedisServer.start('--unixsocket', join(at.folder, 'redis.sock'))
    try {
      at.env.HOLDFAST_STORE = `redis://?socket=${join(at.folder, 'redis.sock')}`
      expect(await at.holdfast('run', 'k', '--', 'true')).toMatchObject({ code: 0, stderr: '' })
      expect((await runCliInProcess(at, 'ls', '--all')).stdout).toMatch(/\nk /)
    } finally {
      await local.stop()
    }
  })
})

describe('through Sentinel', () => {
  it('run, ls and doctor find the primary', async () => {
    const replication = await RedisReplication.start()
    try {
      // doctor accepts this much, and a stall of the primary causes no failover.
      for (const port of replication.sentinelPorts)
        await redisCli(port, 'sentinel', 'set', replication.name, 'down-after-milliseconds', '10000')
      const hosts = replication.sentinelPorts.map((port) => `127.0.0.1:${port}`)
      const at = placeOn(
        `redis+sentinel://127.0.0.1:${await freePort()},${hosts.join(',')}/${replication.name}?replicas=1`,
      )
      expect(await at.holdfast('run', 'k', '--', process.execPath, CLI_PATH, 'show', 'k')).toMatchObject({
        code: 0,
        stdout: expect.stringMatching(/state {8}held/),
        stderr: '',
      })
      expect((await runCliInProcess(at, 'ls', '--all')).stdout).toMatch(/\nk /)
      const { stdout } = await runCliInProcess(at, 'doctor')
      expect(stdout).toMatch(/warning +127\.0\.0\.1:\d+ +sentinel +no response: connect ECONNREFUSED/)
      expect(stdout).toMatch(/ok +127\.0\.0\.1:\d+ +sentinel +quorum 2 of 3, down after 10 s, failover-timeout 5 s/)
      expect(stdout).toMatch(/note +- +replicas +1 connected, min-replicas-to-write 0/)
      const unknown = await runCliInProcess(at, 'ls', '--store', `redis+sentinel://${hosts[0]}/other`)
      expect(unknown.code).toBe(69)
      expect(unknown.stderr).toMatch(/check the addresses of the sentinels and the name of the primary\n$/)
    } finally {
      await replication.stop()
    }
  })
})

describe('in a Cluster', () => {
  it('run, ls and doctor work in a Cluster, and in the soak the demo', async () => {
    const cluster = await RedisCluster.start()
    try {
      for (const port of cluster.ports) await redisCli(port, 'config', 'set', 'cluster-node-timeout', '10000')
      const at = placeOn(`redis+cluster://127.0.0.1:${await freePort()},127.0.0.1:${cluster.ports[0]}`)
      for (const key of ['a', 'b', 'c']) expect((await at.holdfast('run', key, '--', 'true')).code).toBe(0)
      expect((await runCliInProcess(at, 'ls', '--all')).stdout).toMatch(/\na [^\n]*\nb [^\n]*\nc /)
      if (SOAK) {
        const demo = await at.holdfast('demo', '--store')
        expect(demo).toMatchObject({ code: 0, stderr: '' })
        expect(demo.stdout).toContain('rejected as stale')
      }
      const { code, stdout } = await runCliInProcess(at, 'doctor')
      expect(code).toBe(0)
      expect(stdout).toMatch(/ok +- +cluster +ok, 16384 of 16384 slots, 3 primaries/)
      expect(stdout).toMatch(/ok +- +cluster-node-timeout +10000 ms/)
      expect(stdout.match(/ maxmemory-policy /g)).toHaveLength(3)
    } finally {
      await cluster.stop()
    }
  })
})

describe('a quorum', () => {
  it('works with one of three nodes down and one that hangs later; doctor says what may fail', async () => {
    const others = [await RedisServer.start(), await RedisServer.start()]
    try {
      const ports = [server.port, ...others.map(({ port }) => port)]
      const at = placeOn(`quorum:${ports.map(urlOf).join(',')},nodeTimeoutMs=3000`)
      expect((await at.holdfast('run', 'k', '--', 'true')).code).toBe(0)
      if (SOAK) expect((await at.holdfast('demo', '--store')).stdout).toContain('the demo has no fence for this store')
      await others[0]?.kill()
      expect(await at.holdfast('run', 'k', '--', process.execPath, CLI_PATH, 'ls')).toMatchObject({
        code: 0,
        stdout: expect.stringMatching(/\nk /),
        stderr: '',
      })
      const again = [process.execPath, CLI_PATH, 'run', 'k', '--wait', '0s', '--', 'true']
      expect((await at.holdfast('run', 'k', '--', ...again)).code).toBe(75) // held, though one node fails at once
      const { code, stdout } = await runCliInProcess(at, 'doctor')
      expect(stdout).toMatch(/warning +- +nodes +2 of 3 responding, 2 required/)
      expect(stdout).toMatch(/warning +node 1 +node +cannot reach/)
      expect(stdout).toMatch(/warning +- +waitAfterLossMs +0 ms/)
      expect(stdout).toMatch(/note: schedules: .*another store/)
      expect(code).toBe(0)
      await others[1]?.freeze()
      const down = await at.holdfast('run', 'k', '--', 'true')
      expect(down.code).toBe(69)
      expect(down.stderr).toMatch(/no majority \(2\) of its 3 nodes can be reached: node 1: .*; node 2: /)
      const none = await runCliInProcess(at, 'doctor')
      expect(none.code).toBe(78)
      expect(none.stdout).toMatch(/problem: nodes: no lease is granted or renewed until a majority \(2\) responds/)
      expect(none.stdout).toMatch(/^G1 = mutual exclusion, .*A3 = durable store/m)
    } finally {
      await Promise.all(others.map((one) => one.stop()))
    }
  })

  it('refuses two nodes that are one server, and doctor names them', async () => {
    const at = placeOn(`quorum:${urlOf(server.port)}/1,${urlOf(server.port)}/2`)
    const run = await at.holdfast('run', 'k', '--', 'true')
    expect(run.code).toBe(64)
    expect(run.stderr).toMatch(/must not be the same server as/)
    const { code, stdout } = await runCliInProcess(at, 'doctor')
    expect(code).toBe(78)
    expect(stdout).toMatch(/problem +- +same server +node 0 and node 1 +G1/)
    expect(stdout).toMatch(/warning +- +nodes +2 of 2 responding, 2 required/)
  })
})
