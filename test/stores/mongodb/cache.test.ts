// Runs the recipes of docs/guides/cache-mongodb.md, as the page has them.
import { AsyncResource } from 'node:async_hooks'
import { readFileSync } from 'node:fs'
import { transformSync } from 'esbuild'
import { Schema } from 'mongoose'
import { describe, expect, it } from 'vitest'
import { type AmbientTransactions, createCache } from '../../../src/cache/index.js'
import { mongodbFence } from '../../../src/stores/mongodb/index.js'
import { waitUntil } from '../../servers/waiting.js'
import { fresh, grantOf, named, useMongodb } from './harness.js'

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

describe.each(['connection.transaction', 'fence.transaction'])('the recipe for Mongoose, in %s', (way) => {
  async function setUp() {
    const source = /^```ts\n([^`]*)^```/m.exec(page)?.[1] ?? ''
    const module = { exports: {} as { mongooseTransactions(odm: unknown): AmbientTransactions } }
    new Function('module', transformSync(source, { loader: 'ts', format: 'cjs' }).code)(module)
    const { odm, connection, open } = h.mongoose({ transactionAsyncLocalStorage: true })
    await open()
    const Price = odm.model(fresh(), new Schema({ cents: Number }))
    await Price.init()
    await Price.create({ cents: 1 })
    const cache = createCache({ ambientTransactions: module.exports.mongooseTransactions(odm) })
    h.defer(() => cache.close())
    const prices = cache.namespace('prices', { load: async () => (await Price.findOne().lean())?.cents, ...LASTING })
    const transaction = (work: () => Promise<void>) =>
      way === 'fence.transaction'
        ? mongodbFence(connection).transaction(grantOf(fresh(), 1), work)
        : connection.transaction(work)
    return { Price, prices, transaction }
  }

  it('does not cache a document that is rolled back, and ends the scope', async () => {
    const { Price, prices, transaction } = await setUp()
    const failing = transaction(async () => {
      await Price.updateOne({}, { cents: 666 })
      expect(await prices.get('a')).toBe(666)
      await prices.invalidate('b')
      throw new Error('mine')
    })
    await expect(failing).rejects.toThrow('mine')
    expect(await prices.get('a')).toBe(1)
    await waitUntil('the invalidation', () => prices.stats.invalidations > 0)
  })

  it('invalidates after the commit, although another request has cached the old document meanwhile', async () => {
    const { Price, prices, transaction } = await setUp()
    const outside = AsyncResource.bind(() => prices.get('a'))
    await transaction(async () => {
      await Price.updateOne({}, { cents: 2 })
      await prices.invalidate('a')
      expect(await outside()).toBe(1)
    })
    expect(await prices.get('a')).toBe(2)
  })
})
