// Other releases of Mongoose and of the driver: a call works, or its error names the version that it needs.
import { createRequire } from 'node:module'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { once, onceInTransaction } from '../../../../src/idempotency/index.js'
import { createLeases, StaleTokenError } from '../../../../src/index.js'
import { mongodbFence, mongodbRecords, mongodbStore } from '../../../../src/stores/mongodb/index.js'
import { MongodbServer } from '../../../servers/mongodb.js'
import { waitUntil } from '../../../servers/waiting.js'
import { createAppWithPackages, requireOldClient, runCli } from '../../older-clients.js'
import { defineUpdateOneTests } from '../fence/update-one-cases.js'

const NEEDED = 'mongodb 6 or Mongoose 8'
const grantOf = (token: number) => ({ key: 'prices', token, claim: `claim-${token}`, holder: 'test' })

let server: MongodbServer
beforeAll(async () => {
  server = await MongodbServer.start()
})
afterAll(() => server.stop())

describe.each([
  ['mongoose6', 'connection'],
  ['mongoose6', 'driver'],
  ['mongoose7', 'connection'],
  ['mongoose7', 'driver'],
])('with %s, through its %s', (name, through) => {
  const mongoose = requireOldClient<typeof import('mongoose')>(name)

  /** The connection is still opening when Holdfast gets it. */
  function open() {
    if (through === 'connection') {
      const connection = mongoose.createConnection(server.url)
      return { db: connection, client: connection }
    }
    const client = new mongoose.mongo.MongoClient(server.url)
    return { db: client.db(), client }
  }

  it('locks, records and fenced transactions name the version that they need', async ({ onTestFinished }) => {
    const { db, client } = open()
    onTestFinished(() => client.close())
    const [store, fence, records] = [mongodbStore(db), mongodbFence(db), mongodbRecords(db)]
    const request = { key: 'order-1', fingerprint: 'f' }
    await using leases = createLeases({ store })
    await expect(leases.acquire('prices')).rejects.toThrow(NEEDED)
    await expect(leases.acquire('prices', { limit: 2 })).rejects.toThrow(NEEDED)
    await expect(once(records, request, () => 1)).rejects.toThrow(NEEDED)
    await expect(fence.transaction(grantOf(1))).rejects.toThrow(NEEDED)
    const session = await client.startSession()
    session.startTransaction()
    await expect(fence.admit(session, grantOf(1))).rejects.toThrow(NEEDED)
    await expect(onceInTransaction(session, records, request, () => 1)).rejects.toThrow(NEEDED)
    // Reading works, and the failed calls have not taken the lock.
    expect(await store.inspect('prices')).toBeNull()
  })

  it('install and updateOne work', async ({ onTestFinished }) => {
    const { db, client } = open()
    onTestFinished(() => client.close())
    const fence = mongodbFence(db)
    await fence.install()
    const prices = db.collection('prices')
    const { insertedId: _id } = await prices.insertOne({})
    const write = (token: number) => fence.updateOne(prices, grantOf(token), { _id }, { $set: { cents: token } })
    expect(await write(2)).toBe('written')
    await expect(write(1)).rejects.toThrow(StaleTokenError)
  })
})

describe('the forms of updateOne with Mongoose 8.0', () =>
  defineUpdateOneTests(requireOldClient('mongoose'), () => server.url))

it.for([
  [6, '../../../clients/oldest/'],
  [7, './'],
  [8, '../../../clients/latest/'],
] as const)(
  'with mongodb %d, both indexes for pruning are created, within a time limit',
  async ([major, folder], { onTestFinished }) => {
    const load = createRequire(new URL(folder, import.meta.url))
    expect(Number.parseInt(load('mongodb/package.json').version, 10)).toBe(major)
    const { MongoClient }: typeof import('mongodb') = load('mongodb')
    const client = new MongoClient(server.url, { monitorCommands: true, w: 0 })
    onTestFinished(() => client.close())
    const builds: object[] = []
    client.on('commandStarted', ({ commandName, command }) => commandName === 'createIndexes' && builds.push(command))
    const db = client.db(`indexes${major}`)
    const [store, records] = [mongodbStore(db), mongodbRecords(db)]
    await once(records, { key: 'order-1', fingerprint: 'f' }, () => 1)
    await store.acquire({ key: 'prices', claim: 'a', holder: 'test', ttlMs: 60_000 })
    await waitUntil('the index of the leases', () =>
      store.prune().then(() => db.collection('holdfast_leases').indexExists('stamp_1')),
    )
    await Promise.all([store.close(), records.close()])
    await waitUntil('the index of the records', () => db.collection('holdfast_records').indexExists('keepMs_1'))
    for (const build of builds)
      expect(build).toMatchObject({ maxTimeMS: expect.any(Number), writeConcern: { w: 'majority' } })
  },
)

it('with mongodb 5, doctor names the version that is needed', async () => {
  const application = createAppWithPackages({ mongodb: 'mongoose7/node_modules/mongodb' })
  const { output } = await runCli(application, 'doctor', '--json', '--store', server.url)
  expect(output).toContain(NEEDED)
})
