// The command line on a real NATS server: URLs, the everyday commands, and doctor.
import { writeFileSync } from 'node:fs'
import { jetstreamManager } from '@nats-io/jetstream'
import { Kvm } from '@nats-io/kv'
import { connect } from '@nats-io/transport-node'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { isVersionOlder } from '../../../src/cli/doctor/finding.js'
import { openStoreUrl } from '../../../src/cli/stores/index.js'
import { versionFinding } from '../../../src/cli/stores/nats/doctor.js'
import { parseNatsUrl } from '../../../src/cli/stores/nats/open.js'
import { natsStore } from '../../../src/stores/nats/index.js'
import { NatsServer } from '../../servers/nats.js'
import { waitUntil } from '../../servers/waiting.js'
import { startRevocableLogin } from '../../stores/nats/harness.js'
import { createWorkspace, type OnTestFinished, startHolder, type Workspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

describe('nats:', () => {
  let server: NatsServer
  beforeAll(async () => {
    server = await NatsServer.start()
  })
  afterAll(() => server?.stop())
  const here = (bucket: string, onTestFinished?: OnTestFinished): Workspace => {
    const at = createWorkspace(onTestFinished)
    at.env.HOLDFAST_STORE = `nats://127.0.0.1:${server.port}/${bucket}`
    return at
  }

  /** Creates a bucket in which the key `k` is held. */
  async function withHeldKey(name: string, onTestFinished: OnTestFinished) {
    const connection = await connect({ servers: server.url })
    onTestFinished(() => connection.close())
    const bucket = await new Kvm(connection).create(name)
    const store = natsStore(bucket)
    await store.acquire({ key: 'k', claim: 'c', holder: 'h', ttlMs: 600_000 })
    return { store, consumers: async () => (await bucket.status()).streamInfo.state.consumer_count }
  }

  it('makes the bucket, runs a command under a lease, shows, lists and revokes it', async () => {
    const at = here('leases')
    const held = at.start('run', 'report', '--ttl', '10m', '--', 'sh', '-c', 'echo $HOLDFAST_TOKEN; read x')
    await waitUntil('it holds', () => held.stdout() !== '')
    const shown = await runCliInProcess(at, 'show', 'report', '--json')
    expect(JSON.parse(shown.stdout)).toMatchObject({ key: 'report', state: 'held', token: Number(held.stdout()) })
    expect((await runCliInProcess(at, 'ls')).stdout).toContain('report')
    const watching = at.start('watch', 'report')
    await waitUntil('it watches', () => watching.stdout().includes('held by'))
    expect((await runCliInProcess(at, 'revoke', 'report')).code).toBe(0)
    await waitUntil('watch shows the change', () => watching.stdout().includes('revoked'))
    expect((await runCliInProcess(at, 'revoke', 'report', '--force')).code).toBe(0)
    held.endInput()
    expect((await held.exited).code).toBe(79)
    watching.kill('SIGINT')
    expect((await watching.exited).code).toBe(0)
  })

  it.concurrent('--wait 0s skips beside a live holder', async ({ expect, onTestFinished }) => {
    const at = here('busy', onTestFinished)
    await startHolder(at, 'busy')
    const { code, stderr } = await at.holdfast('run', 'busy', '--wait', '0s', '--', 'true')
    expect(code).toBe(75)
    expect(stderr).toMatch(/^holdfast: "busy" is held by /)
  })

  it.concurrent('--wait 0s gets a key whose holder has not renewed for a whole ttl', async ({
    expect,
    onTestFinished,
  }) => {
    const at = here('orphaned', onTestFinished)
    const { store, ready } = await openStoreUrl(at.env.HOLDFAST_STORE ?? '')
    onTestFinished(() => store.close())
    await ready?.()
    await store.acquire({ key: 'k', claim: 'c', holder: 'crashed', ttlMs: 1_000 }, { timeoutMs: 30_000 })
    const expiredAtMs = Date.now() + 1_000
    await waitUntil('the expiry', () => Date.now() > expiredAtMs)
    expect((await at.holdfast('run', 'k', '--wait', '0s', '--', 'true')).code).toBe(0)
  })

  it.concurrent('revoke --wait returns when a killed holder has expired, although this store has no clock', async ({
    expect,
    onTestFinished,
  }) => {
    const at = here('killed', onTestFinished)
    const run = await startHolder(at, 'k', '--ttl', '12s', '--holder', 'dead')
    run.kill('SIGKILL')
    expect((await at.holdfast('revoke', 'k', '--wait')).stdout).toContain('k is not held by dead any more')
  })

  it.concurrent('schedule names a deleted bucket in its errors, and does not create it again', async ({
    expect,
    onTestFinished,
  }) => {
    const connection = await connect({ servers: server.url })
    onTestFinished(() => connection.close())
    const worker = here('deleted', onTestFinished).start('schedule', 'mail', '--every', '1s', '--', 'echo', 'sent')
    await waitUntil('a run', () => worker.stdout() !== '')
    const bucket = await new Kvm(connection).open('deleted')
    await bucket.destroy()
    await waitUntil('the advice', () => worker.stderr().includes('the bucket still exists'), 50_000)
    // A new bucket would have no pauses, so paused jobs would run during a restore.
    await expect(bucket.status()).rejects.toThrow('stream not found')
  })

  it.concurrent('a refused login ends a waiting run and a starting elect with 69, and a running schedule recovers', async ({
    expect,
    onTestFinished,
  }) => {
    const login = await startRevocableLogin(server, onTestFinished)
    const at = createWorkspace(onTestFinished)
    at.env.HOLDFAST_STORE = `nats://app:secret@127.0.0.1:${login.port}/refused`
    const { store, consumers } = await withHeldKey('refused', onTestFinished)
    const waiting = at.start('run', 'k', '--wait', '1h', '--', 'true')
    await waitUntil('the wait', async () => (await consumers()) > 0)
    const worker = at.start('schedule', 'mail', '--every', '1s', '--', 'echo', 'sent')
    await waitUntil('a run', () => worker.stdout() !== '')
    login.revoke()
    expect((await waiting.exited).code).toBe(69)
    expect(await at.holdfast('elect', 'mailer', '--', 'true')).toMatchObject({
      code: 69,
      stderr: expect.stringContaining('check the credentials'),
    })
    await waitUntil('the refusal', () => /Authorization Violation|closed connection/.test(worker.stderr()))
    const before = worker.stdout()
    await store.revoke('mail', { force: true }) // An interrupted run would keep the key for its whole TTL.
    login.restore()
    await waitUntil('a further run', () => worker.stdout() !== before)
  })

  it('ls leaves no consumer, even if it closes its connection right after the listing', async ({ onTestFinished }) => {
    const { consumers } = await withHeldKey('listed', onTestFinished)
    for (const command of [['ls'], ['ls', '--prefix', 'other']])
      expect((await runCliInProcess(here('listed'), ...command)).code).toBe(0)
    await expect.poll(consumers).toBe(0)
  })

  it('schedule runs a job, and ls hides its progress', async () => {
    const at = here('scheduled')
    at.start('schedule', 'k', '--every', '1s', '--', 'sh', '-c', 'echo x >> runs')
    await waitUntil('it has run', () => at.lines('runs').length > 0)
    expect((await runCliInProcess(at, 'ls')).stdout).not.toContain('k#last')
    const { stdout } = await runCliInProcess(at, 'ls', '--all')
    expect(stdout).toMatch(/\nSCHEDULE .*\nk /)
    expect(stdout).not.toContain('k#last')
  })

  it('runs the demo, without a fence', async () => {
    const at = createWorkspace()
    const { code, stdout } = await at.holdfast('demo', '--store', `nats://127.0.0.1:${server.port}/demo`)
    expect(code).toBe(0)
    expect(stdout).toContain('the demo has no fence for this store')
  })

  it('doctor reads the bucket, before it is there and after', async () => {
    const at = here('examined')
    const before = await runCliInProcess(at, 'doctor')
    expect(before.code).toBe(0)
    expect(before.stdout).toMatch(/not created yet/)
    expect((await at.holdfast('run', 'a', '--', 'true')).code).toBe(0)
    const { code, stdout } = await runCliInProcess(at, 'doctor')
    expect(code).toBe(0)
    for (const what of [
      /nats-server 2\./,
      /replicas +1/,
      /storage +file/,
      /max_age +none/,
      /history +1/,
      /ttl of single keys/,
    ])
      expect(stdout).toMatch(what)
    expect(stdout).toMatch(/rights of this user +sufficient/)
  })

  it('doctor reports a mirror, and a bucket whose keys may have their own ttl', async () => {
    const connection = await connect({ servers: server.url })
    const kvm = new Kvm(connection)
    const hasKeyTtl = !isVersionOlder(connection.info?.version ?? '', '2.11')
    await kvm.create('original', hasKeyTtl ? { markerTTL: 60_000 } : {})
    await kvm.create('copy', { mirror: { name: 'original' } })
    await connection.close()
    const [original, copy] = [
      await runCliInProcess(here('original'), 'doctor'),
      await runCliInProcess(here('copy'), 'doctor'),
    ]
    expect(/note +ttl of single keys +on/.test(original.stdout)).toBe(hasKeyTtl)
    expect(copy.stdout).toMatch(/problem +mirror +of KV_original/)
  })

  it('in an account without JetStream, doctor and ls fail instead of reporting no leases', async ({
    onTestFinished,
  }) => {
    const plain = await NatsServer.start('accounts { plain: { users: [{ user: me, password: pw }] } }')
    onTestFinished(() => plain.stop())
    const at = createWorkspace()
    at.env.HOLDFAST_STORE = `nats://me:pw@127.0.0.1:${plain.port}`
    expect(await runCliInProcess(at, 'doctor')).toMatchObject({
      code: 78,
      stdout: expect.stringContaining('problem: bucket: cannot read its status'),
    })
    expect((await runCliInProcess(at, 'ls')).code).toBe(69)
  })

  it('doctor warns of a bucket that is limited by max_bytes, and still exits with 0', async () => {
    const connection = await connect({ servers: server.url })
    await new Kvm(connection).create('limited', { max_bytes: 1_000_000 })
    await connection.close()
    const { code, stdout } = await runCliInProcess(here('limited'), 'doctor')
    expect(code).toBe(0)
    expect(stdout).toMatch(/warning +when full.*jsm\.streams\.update\('KV_limited', \{ max_bytes: -1, max_msgs/s)
  })

  it.each([
    [1, false],
    [5, true],
  ])('with max_msgs and a history of %i, doctor says that held leases are at risk: %s', async (history, isAtRisk) => {
    const bucket = `history_${history}`
    const connection = await connect({ servers: server.url })
    await new Kvm(connection).create(bucket, { history, max_bytes: 1_000_000 })
    const jsm = await jetstreamManager(connection)
    await jsm.streams.update(`KV_${bucket}`, { max_bytes: -1, max_msgs: 100 })
    await connection.close()
    const { stdout } = await runCliInProcess(here(bucket), 'doctor')
    expect(stdout).toMatch(/note +when full +100 messages/)
    expect(/^note: when full: .*held leases/m.test(stdout)).toBe(isAtRisk)
  })

  it('doctor finds each setting that breaks a guarantee', async () => {
    const connection = await connect({ servers: server.url })
    const kvm = new Kvm(connection)
    await kvm.create('wrong', { storage: 'memory' as never, ttl: 60_000, maxValueSize: 1_000 })
    await connection.close()
    const { code, stdout } = await runCliInProcess(here('wrong'), 'doctor', '--json')
    expect(code).toBe(78)
    const { findings } = JSON.parse(stdout) as { findings: { what: string; level: string }[] }
    const problems = findings.filter(({ level }) => level === 'problem').map(({ what }) => what)
    expect(problems).toEqual(['storage', 'max_age', 'maxValueSize', 'rights of this user'])
    const { stderr } = await here('wrong').holdfast('run', 'a', '--wait', 'forever', '--', 'true') // it will not wait
    expect(stderr).toMatch(/bucket "wrong" deletes entries after 60000 ms/)
  })
})

describe('a URL', () => {
  it.each([
    ['nats://h', { servers: ['h:4222'] }, 'nats://h:4222/holdfast'],
    ['nats://u:p%40@a,b:5/jobs', { servers: ['a:4222', 'b:5'], user: 'u', pass: 'p@' }, 'nats://a:4222,b:5/jobs'],
    ['nats://token@h/jobs', { token: 'token' }, 'nats://h:4222/jobs'],
  ])('%s', (url, options, shown) => {
    const read = parseNatsUrl(url)
    expect(read.options).toMatchObject(options)
    expect(read.shown).toBe(shown)
  })

  it('names files', () => {
    const at = createWorkspace()
    writeFileSync(at.file('ca.pem'), 'CA')
    expect(parseNatsUrl(`nats://h?ca=${at.file('ca.pem')}`).options.tls).toEqual({ ca: 'CA' })
  })

  it.each([
    ['nats://:secret@h', /a password but no user: write user:password@, or token@/],
    ['nats://h/a.b', /the bucket name .* must consist of/],
    ['nats://h?creds=/nowhere', /must be the path of a readable file \(ENOENT\)/],
    ['nats://h?cert=/dev/null', /must be set together/],
    ['nats://h?nothing=1', /has no parameter/],
  ])('%s is refused', (url, why) => {
    expect(() => parseNatsUrl(url)).toThrow(why)
  })
})

it('doctor names the versions of nats-server that lose a bucket', () => {
  const versions = ['2.9.10', '2.10.19', '2.10.20', '2.10.22', '2.10.23', '2.11.0', '2.16.0']
  expect(versions.filter((version) => versionFinding(version).level !== 'ok')).toEqual(['2.10.20', '2.10.22'])
})
