// The command line on MongoDB: URLs, the everyday commands, and doctor. The server demands a login.
import { type Db, MongoClient } from 'mongodb'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Finding } from '../../../src/cli/doctor/finding.js'
import { openStoreUrl } from '../../../src/cli/stores/index.js'
import { topologyFinding } from '../../../src/cli/stores/mongodb/doctor.js'
import { buildClientOptions, parseMongodbUrl } from '../../../src/cli/stores/mongodb/open.js'
import { SOAK } from '../../runner/soak.js'
import { MongodbServer } from '../../servers/mongodb.js'
import { freePort } from '../../servers/ports.js'
import { waitUntil } from '../../servers/waiting.js'
import { readDocumentedOptions } from '../../stores/page-options.js'
import { createWorkspace, type Workspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

const PASSWORD = 'tulip4711'

describe('a mongodb: URL', () => {
  it('keeps the parameters of the driver, and is shown without them and without the login', () => {
    expect(parseMongodbUrl('MongoDB://me:p%40ss@a,b:1/shop?replicaSet=rs&collection=locks&appName=@me@')).toEqual({
      forDriver: 'mongodb://me:p%40ss@a,b:1/shop?replicaSet=rs&appName=@me@',
      collection: 'locks',
      shown: 'mongodb://a:27017,b:1/shop',
    })
    expect(parseMongodbUrl('mongodb+srv://me:p@cluster.example.test/shop')).toMatchObject({
      forDriver: 'mongodb+srv://me:p@cluster.example.test/shop',
      shown: 'mongodb+srv://cluster.example.test/shop',
    })
  })

  it.each([
    [`mongodb://me:${PASSWORD}@db`, 'must name one database'],
    [`mongodb+srv://me:${PASSWORD}@a.example.test/?w=1`, 'must name one database'],
    [`mongodb+srv://me:${PASSWORD}@a.example.test/?appName=Cluster0`, 'write /test'],
    [`mongodb://me:12/${PASSWORD}@db/x`, 'as %2F'],
    [`mongodb://me:12/x?${PASSWORD}@db/x`, 'as %2F'],
    [`mongodb://me:a@${PASSWORD}@db/x`, 'write @ as %40'],
    [`mongodb://me:%${PASSWORD}@db/x`, 'is invalid'],
    [`mongodb://me:${PASSWORD}@db/x?replicaSett=rs`, 'check the spelling'],
    [`mongodb://me:${PASSWORD}@db/x?collection=a$b`, 'must be a collection name'],
    [`mongodb://me:${PASSWORD}@db/a.b`, 'is invalid'],
    [`mongodb+srv://me:${PASSWORD}@a.example.test:1/x`, 'port'],
  ])('%s is a usage error without the password', async (url, reason) => {
    const error = await openStoreUrl(url).catch((thrown) => thrown)
    expect(error).toMatchObject({ exitCode: 64, message: expect.stringContaining(reason) })
    expect(error.message).not.toContain(PASSWORD)
  })
})

it('doctor warns of an arbiter, and rejects a direct connection to a secondary', () => {
  const hello = { setName: 'rs', hosts: ['a', 'b'], arbiters: ['c'], isWritablePrimary: true }
  expect(topologyFinding(hello)).toMatchObject({ level: 'warning', read: 'replica set rs with 3 members' })
  expect(topologyFinding({ ...hello, isWritablePrimary: false })).toMatchObject({ level: 'problem' })
})

describe('on a server', () => {
  let server: MongodbServer
  let admin: MongoClient
  const urlOf = (login: string, database: string, more = '') =>
    `mongodb://${login}${server.host}/${database}?authSource=admin${more}`
  function as(user: string, database: string, more?: string): Workspace {
    const at = createWorkspace()
    at.env.HOLDFAST_STORE = urlOf(`${user}:${PASSWORD}@`, database, more)
    return at
  }
  async function examine(url: string): Promise<Record<string, Finding>> {
    const { store, ready, doctor } = await openStoreUrl(url)
    try {
      await ready?.()
      return Object.fromEntries((await doctor()).map((one) => [one.what, one]))
    } finally {
      await store.close()
    }
  }
  const reasonOf = (url: string) => examine(url).then(String, (error) => `${error.exitCode} ${error.message}`)
  const contentsOf = async (db: Db) => (await db.listCollections().toArray()).map(({ name }) => name)

  beforeAll(async () => {
    server = await MongodbServer.startStandalone({ args: ['--auth'] })
    await server.adminCommand({ createUser: 'root', pwd: PASSWORD, roles: ['root'] })
    admin = new MongoClient(urlOf(`root:${PASSWORD}@`, 'admin'))
    for (const role of ['read', 'readWrite']) {
      const roles = ['shop', 'empty', 'wrong'].map((db) => ({ role, db }))
      await admin.db().command({ createUser: role, pwd: PASSWORD, roles })
    }
  })
  afterAll(async () => {
    await admin?.close()
    await server?.stop()
  })

  it('run holds a lease that a user who may only read can list, show and watch, but not revoke', async () => {
    const [writer, reader] = [as('readWrite', 'shop'), as('read', 'shop')]
    const held = writer.start('run', 'report', '--ttl', '10m', '--', 'sh', '-c', 'echo $HOLDFAST_TOKEN; read x')
    await waitUntil('it holds', () => held.stdout() !== '')
    const watching = reader.start('watch', 'report')
    const shown = await runCliInProcess(reader, 'show', 'report', '--json')
    expect(JSON.parse(shown.stdout)).toMatchObject({ state: 'held', token: Number(held.stdout()) })
    expect(await runCliInProcess(reader, 'ls')).toMatchObject({ code: 0, stdout: expect.stringContaining('report') })
    expect(await runCliInProcess(reader, 'check')).toMatchObject({ code: 0 })
    expect(await runCliInProcess(reader, 'doctor')).toMatchObject({
      code: 0,
      stdout: expect.stringContaining('read-only'),
    })
    expect(await runCliInProcess(reader, 'revoke', 'report')).toMatchObject({
      code: 69,
      stderr: expect.stringContaining('not authorized on shop; log in as a user with the role readWrite'),
    })
    await waitUntil('it watches', () => watching.stdout().includes('held by'))
    held.write('\n')
    expect(await held.exited).toMatchObject({ code: 0, stderr: '' })
    await waitUntil('watch shows the release', () => / free \(/.test(watching.stdout()))
  })

  it('doctor and a revoke of an unknown key create nothing', async () => {
    const url = urlOf(`readWrite:${PASSWORD}@`, 'empty')
    const findings = await examine(url)
    expect(findings['rights of this user']).toMatchObject({ level: 'ok' })
    expect(findings.topology).toMatchObject({ level: 'note', read: 'standalone' })
    expect((await runCliInProcess(as('readWrite', 'empty'), 'revoke', 'k')).code).toBe(1)
    expect(await contentsOf(admin.db('empty'))).toEqual([])
  })

  it('doctor names a collation, a TTL index, a missing index and missing privileges, each with its fix', async () => {
    const db = admin.db('wrong')
    await db.createCollection('locks', { collation: { locale: 'en', strength: 2 } })
    await db.collection('holdfast_fence').createIndex({ at: 1 }, { expireAfterSeconds: 60 })
    await db.createCollection('holdfast_records')
    const rated = (level: string, advice: string) => ({ level, advice: expect.stringContaining(advice) })
    expect(await examine(urlOf(`readWrite:${PASSWORD}@`, 'wrong', '&collection=locks'))).toMatchObject({
      'collection of the leases': rated('problem', 'collation'),
      'collection of the fence': rated('problem', 'dropIndex("at_1")'),
      'collection of the records': rated('note', 'createIndex({ keepMs: 1 })'),
    })
    expect((await examine(urlOf('', 'wrong')))['rights of this user']).toMatchObject(rated('problem', 'readWrite'))
  })

  it('a wrong password, a closed port and TLS on a plain server each exit with 69 and say what to do', async () => {
    const closed = `mongodb://127.0.0.1:${await freePort()}/shop`
    const urls = [urlOf(`read:x${PASSWORD}@`, 'shop'), closed, urlOf('', 'shop', '&tls=true')]
    const reasons = await Promise.all(urls.map(reasonOf))
    const advice = [/check the user name and password/, /check the host and port, and that/, /remove tls=true/]
    for (const [i, reason] of reasons.entries()) expect(reason).toMatch(new RegExp(`^69 .*${advice[i]?.source}`))
    expect(reasons.join()).not.toContain(PASSWORD)
  })

  if (SOAK)
    it('demo fences the late write, and drops its registers', async () => {
      expect(await as('readWrite', 'shop').holdfast('demo', '--store')).toMatchObject({ code: 0, stderr: '' })
      expect(await contentsOf(admin.db('shop'))).toEqual(['holdfast_leases'])
    })
})

it('the client replaces unresponsive connections as the first example of the page does, unless the URL says otherwise', () => {
  expect(buildClientOptions('mongodb://host/app')).toMatchObject(readDocumentedOptions('mongodb', 'connect'))
  expect(buildClientOptions('mongodb://host/app?connecttimeoutms=20000')).not.toHaveProperty('connectTimeoutMS')
})
