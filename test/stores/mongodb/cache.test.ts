// The recipe for change streams of docs/guides/cache-mongodb.md, as the page has it, and the adapter for Mongoose.
import { AsyncResource } from 'node:async_hooks'
import { readFileSync } from 'node:fs'
import * as mongooseModule from 'mongoose'
import { Schema } from 'mongoose'
import { describe, expect, it } from 'vitest'
import { createCache, mongooseTransactions } from '../../../src/cache/index.js'
import { mongodbFence } from '../../../src/stores/mongodb/index.js'
import * as copies from '../../cache/adapters/copies.js'
import { recordingEnds } from '../../cache/adapters/ends.js'
import { waitUntil } from '../../servers/waiting.js'
import { failCommand, fresh, grantOf, named, useMongodb } from './harness.js'

const h = useMongodb()
const page = readFileSync(new URL('../../../docs/guides/cache-mongodb.md', import.meta.url), 'utf8')
const LASTING = { ttlMs: 600_000, loadTimeoutMs: 120_000 }

describe('the recipe for change streams', () => {
  const [lines] = /^\/\/ Start at.*?^const follower[^\n]*/ms.exec(page) ?? []
  const follow = new Function('db', 'cache', 'users', `return (async () => {${lines}\nreturn { follower, stream }})()`)

  it.each(['the driver', 'Mongoose'])(
    'with %s, sees a change from before its start, an update and $out',
    async (kind) => {
      const { connection, open } = h.mongoose()
      if (kind === 'Mongoose') await open()
      const [collection, _id] = [named(h.db, 'users'), fresh()]
      const cache = createCache()
      h.defer(() => cache.close())
      const load = async (id: string) => (await collection.findOne({ _id: id }))?.name
      const users = cache.namespace('users', { load, ...LASTING })
      const cached = (name: string) => waitUntil(name, async () => (await users.get(_id)) === name, 60_000)
      await collection.insertOne({ _id, name: 'first' })
      await cached('first')
      await collection.updateOne({ _id }, { $set: { name: 'missed' } })
      await named(h.db, 'others').insertOne({ _id }) // the stream starts at the last write

      // The follower repeats each invalidation, which would hide a missed change. So the test counts the messages too.
      const rows: unknown[] = []
      async function* noting(messages: AsyncIterable<{ table: string; row: null }>) {
        for await (const message of messages) {
          rows.push(message.row)
          yield message
        }
      }
      const spy = { follow: (messages: never, handlers: never) => cache.follow(noting(messages), handlers) }
      const { follower, stream } = await follow(connection.db ?? h.db, spy, users)
      h.defer(() => follower.close().then(() => stream.close()))
      await cached('missed')
      await collection.updateOne({ _id }, { $set: { name: 'updated' } })
      await cached('updated')
      await collection.aggregate([{ $set: { name: 'replaced' } }, { $out: 'users' }]).toArray()
      await waitUntil('three messages', () => rows.length >= 3, 60_000)
      await cached('replaced')
      expect(rows).toEqual([null, { _id }, null])
    },
  )
})

describe.each([
  ['mongooseTransactions', 'connection.transaction', mongooseTransactions],
  ['mongooseTransactions', 'fence.transaction', mongooseTransactions],
  ['a copied adapter', 'connection.transaction', copies.mongooseTransactions],
])('%s in %s', (_, way, adapterOf) => {
  async function setUp() {
    const { odm, connection, open } = h.mongoose({ transactionAsyncLocalStorage: true })
    await open()
    const Price = odm.model(fresh(), new Schema({ cents: Number }))
    await Price.init()
    await Price.create({ cents: 1 })
    const cacheWith = (adapter = adapterOf(odm)) => {
      const { ambientTransactions, ends } = recordingEnds(adapter)
      const cache = createCache({ ambientTransactions })
      h.defer(() => cache.close())
      const load = async () => (await Price.findOne().lean())?.cents
      return { prices: cache.namespace('prices', { load, ...LASTING }), ends }
    }
    const transaction = (work: () => Promise<void>) =>
      way === 'fence.transaction'
        ? mongodbFence(connection).transaction(grantOf(fresh(), 1), work)
        : connection.transaction(work)
    return { odm, Price, ...cacheWith(), cacheWith, transaction }
  }

  it('does not cache a document that is rolled back, and reports the rollback', async () => {
    const { Price, prices, ends, transaction } = await setUp()
    const failing = transaction(async () => {
      await Price.updateOne({}, { cents: 666 })
      expect(await prices.get('a')).toBe(666)
      await prices.invalidate('b')
      throw new Error('mine')
    })
    await expect(failing).rejects.toThrow('mine')
    expect(await prices.get('a')).toBe(1)
    await waitUntil('the end of the transaction', () => ends.length > 0)
    expect(ends).toEqual([false])
  })

  it('invalidates each cache after the commit, although other requests have cached the old document', async () => {
    const { odm, Price, cacheWith, transaction } = await setUp()
    const shared = adapterOf(odm)
    const all = [shared, shared, mongooseTransactions(odm), copies.mongooseTransactions(odm)].map(cacheWith)
    const readAll = AsyncResource.bind(() => Promise.all(all.map(({ prices }) => prices.get('a'))))
    await transaction(async () => {
      await Price.updateOne({}, { cents: 2 })
      for (const { prices } of all) await prices.invalidate('a')
      expect(await readAll()).toEqual([1, 1, 1, 1])
    })
    expect(all.flatMap(({ ends }) => ends)).toEqual([true, true, true, true])
    expect(await readAll()).toEqual([2, 2, 2, 2])
  })

  it('invalidates after a commit that is applied, but reported as failed', async () => {
    const { Price, prices, ends, transaction } = await setUp()
    const outside = AsyncResource.bind(() => prices.get('a'))
    const failing = transaction(async () => {
      await Price.updateOne({}, { cents: 2 })
      await prices.invalidate('a')
      expect(await outside()).toBe(1)
      const writeConcernError = { code: 100, codeName: 'UnsatisfiableWriteConcern', errmsg: 'not enough members' }
      h.defer(await failCommand(h.server, { times: 1 }, { failCommands: ['commitTransaction'], writeConcernError }))
    })
    await expect(failing).rejects.toThrow('not enough members')
    await waitUntil('the end of the transaction', () => ends.length > 0)
    expect([ends, await prices.get('a')]).toEqual([[false], 2])
  })

  it('invalidates immediately in code that outlives its transaction', async () => {
    const { prices, transaction } = await setUp()
    let late = async () => {}
    await transaction(async () => {
      late = AsyncResource.bind(() => prices.invalidate('a'))
    })
    await prices.get('a')
    await late()
    await prices.get('a')
    expect(prices.stats.hits).toBe(0)
  })
})

describe('mongooseTransactions', () => {
  it('rejects a connection and a model', () => {
    const { odm, connection } = h.mongoose()
    const model = odm.model(fresh(), new Schema({}, { autoCreate: false, autoIndex: false }))
    // @ts-expect-error
    expect(() => mongooseTransactions(connection)).toThrow('mongoose must be Mongoose itself')
    // @ts-expect-error
    expect(() => mongooseTransactions(model)).toThrow('mongoose must be Mongoose itself')
  })

  it('rejects reads until transactionAsyncLocalStorage is set, and accepts import * as mongoose', async () => {
    // A copy, because the test runner's module object sees later properties, and that of Node does not.
    const cache = createCache({
      ambientTransactions: mongooseTransactions({
        ...mongooseModule,
        createConnection: mongooseModule.createConnection,
      }),
    })
    h.defer(() => cache.close())
    const prices = cache.namespace('prices', { load: () => 1 })
    await expect(prices.get('a')).rejects.toThrow("call mongoose.set('transactionAsyncLocalStorage', true)")
    mongooseModule.default.set('transactionAsyncLocalStorage', true)
    h.defer(() => mongooseModule.default.set('transactionAsyncLocalStorage', false))
    expect(await prices.get('a')).toBe(1)
  })
})
