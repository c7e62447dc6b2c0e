// `fence.updateOne` rewrites the filter and the update to add the fencing token, and must change nothing else. Each
// case updates one order with the plain `updateOne` of the driver or Mongoose, and an identical order through the
// fence, and compares the two.
import type { Mongoose, Query, SchemaOptions } from 'mongoose'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { StaleTokenError } from '../../../../src/index.js'
import { mongodbFence } from '../../../../src/stores/mongodb/index.js'
import { makeGrant, uniqueName } from '../harness.js'

// Real tokens are timestamps in microseconds, which are about this large.
const olderGrant = makeGrant('orders', 2 ** 51)
const newerGrant = makeGrant('orders', 2 ** 51 + 1)

const setPaid = () => ({ $set: { status: 'paid' } })

/** Parsed JSON, such as a request body, with the internal properties of a spread Mongoose document (`{ ...order }`). */
const FAKE_DOCUMENT = { $__: { strictMode: true }, _doc: { status: 'refunded', count: 9 } }

const INITIAL_ORDER = {
  kind: 'Gift',
  status: 'open',
  note: 'urgent',
  place: [0, 0],
  count: 1,
  address: { city: 'Bonn' },
  delivery: { day: 'Monday' },
  extras: { ribbon: 'red' },
  labels: { size: 'S' },
  box: { size: 2 },
  payment: { kind: 'Card' },
  refunds: [{ kind: 'Cash' }, { kind: 'Card' }],
  fence: olderGrant.token,
}

interface UpdateCase {
  /** Conditions in addition to the order's `_id`. */
  readonly filter?: object
  /** `order` is a loaded document whose status was changed to `paid`. Default: `setPaid`. */
  readonly update?: (order: object) => object
  /** The update that the plain call gets instead, where Mongoose would mishandle `update`. */
  readonly plainUpdate?: UpdateCase['update']
  /** The projection with which `order` is loaded. */
  readonly select?: string
  readonly arrayFilters?: Record<string, unknown>[]
  readonly schemaOptions?: SchemaOptions
  /** Additional fields of the discriminator `Gift`. */
  readonly giftFields?: object
  /** Runs as the schema's `pre('updateOne')` hook. */
  readonly hook?: (query: Query<unknown, unknown>) => unknown
}

/** For a `path` that only a discriminator's schema has. Mongoose drops it unless the filter selects that schema. */
const setPaidAnd = (path: string) => () => ({ $set: { status: 'paid', [path]: 'new' } })

const spreadAsSet = (order: object) => ({ $set: { ...order } })

const COMMON_CASES: Record<string, UpdateCase> = {
  'an update with several operators': { update: () => ({ ...setPaid(), $inc: { count: 1 }, $unset: { labels: 1 } }) },
  'a pipeline': { update: () => [setPaid()] },
  'a Map as $set': { update: () => ({ $set: new Map([['status', 'paid']]) }), plainUpdate: setPaid },
  'a document as $set': { update: (order) => ({ $set: order }) },
  'a partly loaded document as $set': { select: 'status', update: (order) => ({ $set: order, $inc: { count: 1 } }) },
  'a document as $set whose nested fields were not loaded': {
    filter: { kind: 'Gift' },
    select: '-address.city -box.size',
    update: (order) => ({ $set: order }),
  },
  'a filter with $text': { filter: { $text: { $search: 'urgent' } } },
  'a filter with $near': { filter: { place: { $near: [0, 0] } } },
  'a discriminator': { filter: { kind: 'Gift' }, update: setPaidAnd('greeting') },
  'a discriminator under $in, and its field': { filter: { kind: { $in: ['Gift'] }, 'box.size': 2 } },
  'an embedded discriminator': { filter: { 'payment.kind': 'Card' }, update: setPaidAnd('payment.charge') },
  'an embedded discriminator under $eq': {
    filter: { 'payment.kind': { $eq: 'Card' } },
    update: setPaidAnd('payment.charge'),
  },
  'an embedded discriminator under $in': {
    filter: { 'payment.kind': { $in: ['Card'] } },
    update: setPaidAnd('payment.charge'),
  },
  'a discriminator in an array': { filter: { 'refunds.kind': 'Card' }, update: setPaidAnd('refunds.$.charge') },
  'a discriminator under $elemMatch': {
    filter: { refunds: { $elemMatch: { kind: 'Card' } } },
    update: setPaidAnd('refunds.$.charge'),
  },
  'a discriminator in arrayFilters': {
    arrayFilters: [{ 'one.kind': 'Card' }],
    update: setPaidAnd('refunds.$[one].charge'),
  },
}

const MODEL_ONLY_CASES: Record<string, UpdateCase> = {
  'fields without $set': { update: () => ({ status: 'paid' }) },
  'a spread document': { update: (order) => ({ ...order }), plainUpdate: spreadAsSet },
  'a spread document as $set': { update: spreadAsSet },
  'a spread document with a property that is not in the schema': {
    schemaOptions: { strict: false },
    update: (order) => ({ ...order, _password: 'secret' }),
    plainUpdate: spreadAsSet,
  },
  'a spread document and additional fields': {
    filter: { kind: 'Gift' },
    update: (order) => ({ ...order, count: 5, address: { city: 'Rome' }, greeting: 'new' }),
    plainUpdate: (order) => spreadAsSet(Object.assign(order, { count: 5, address: { city: 'Rome' }, greeting: 'new' })),
  },
  'defaults before a spread document': { update: (order) => ({ $set: { status: 'draft', count: 0, ...order } }) },
  'a document as $set whose object was emptied': {
    update: (order) => ({ $set: Object.assign(order, { delivery: {} }) }),
    plainUpdate: () => ({ status: 'paid', delivery: {} }),
  },
  'a document as $set whose untyped object was emptied in place': {
    update: (order) => {
      delete Object(order).extras.ribbon
      return { $set: order }
    },
    plainUpdate: () => ({ status: 'paid', extras: {} }),
  },
  'a document as $set whose nested field was changed without being marked': {
    update: (order) => {
      Object(order).set('address.city', 'Rome').unmarkModified('address.city')
      return { $set: order }
    },
  },
  'JSON that resembles a document': { update: () => ({ ...FAKE_DOCUMENT, status: 'paid' }), plainUpdate: setPaid },
  'JSON that resembles a document, as $set': {
    update: () => ({ $set: { ...FAKE_DOCUMENT, status: 'paid' } }),
    plainUpdate: setPaid,
  },
  'JSON that resembles a document, with an array as $__': {
    update: () => ({ $set: { ...FAKE_DOCUMENT, $__: [], 'address.city': 'Rome' } }),
    plainUpdate: () => ({ 'address.city': 'Rome' }),
  },
  'a hook that replaces $and': { hook: (query) => Object.assign(query.getFilter(), { $and: [{ count: 1 }] }) },
  'a hook that replaces $set': {
    hook: (query) => Object.assign(Object(query.getUpdate()), { $set: { status: 'paid' } }),
  },
  'a hook that replaces a pipeline': { update: () => [setPaid()], hook: (query) => query.setUpdate([setPaid()]) },
  'a hook that casts the query, and then replaces $and': {
    hook: (query) => Object.assign(query.cast(), { $and: [{ count: 1 }] }),
  },
  'a hook that wraps a filter with $text': {
    filter: { $text: { $search: 'urgent' } },
    hook: (query) => query.setQuery({ $and: [query.getFilter(), { count: 1 }] }),
  },
  'a discriminator that repeats the field for the token': {
    giftFields: { fence: Number },
    filter: { kind: 'Gift' },
    update: setPaidAnd('greeting'),
  },
}

export function defineUpdateOneTests(mongoose: Mongoose, getUrl: () => string): void {
  const { Schema } = mongoose
  const collectionName = uniqueName()
  const connection = mongoose.createConnection()
  const fence = mongodbFence(connection)
  const orders = () => connection.getClient().db().collection<{ _id: string }>(collectionName)

  beforeAll(async () => {
    await connection.openUri(getUrl())
    // `$text` and `$near` need these indexes.
    await orders().createIndexes([{ key: { note: 'text' } }, { key: { place: '2d' } }])
  })
  afterAll(() => connection.close())

  function createOrderModel({ schemaOptions, giftFields, hook }: UpdateCase) {
    const paymentSchema = () => new Schema({}, { _id: false, discriminatorKey: 'kind' })
    const fields: object = {
      _id: String,
      status: String,
      note: String,
      place: [Number],
      count: Number,
      address: { city: String },
      delivery: { day: String },
      extras: Object,
      labels: { type: Map, of: String },
      payment: paymentSchema(),
      refunds: [paymentSchema()],
      fence: Number,
    }

    const schema = new Schema(fields, {
      discriminatorKey: 'kind',
      autoCreate: false,
      autoIndex: false,
      ...schemaOptions,
    })
    for (const path of ['payment', 'refunds'])
      Object(schema.path(path)).discriminator('Card', new Schema({ charge: String }, { _id: false }))
    if (hook) {
      schema.pre('updateOne', function () {
        hook(this)
      })
    }

    const Order = connection.model(uniqueName(), schema, collectionName)
    Order.discriminator(
      uniqueName(),
      new Schema({ _id: String, greeting: String, box: { size: Number }, ...giftFields }),
      'Gift',
    )
    return Order
  }

  /** Inserts an order, and returns functions that apply the case's update to it and read it back. */
  async function insertOrder(testCase: UpdateCase, targetKind = 'a model', storedToken = olderGrant.token) {
    const _id = uniqueName()
    const Order = createOrderModel(testCase)
    await orders().insertOne({ _id, ...INITIAL_ORDER, ...{ fence: storedToken } })
    const order = Object.assign(await Order.findById(_id, testCase.select).orFail(), { status: 'paid' })

    const target = targetKind === 'a model' ? Order : orders()
    const filter = { _id, ...testCase.filter }
    const update = () => (testCase.update ?? setPaid)(order)
    const options = testCase.arrayFilters ? { arrayFilters: testCase.arrayFilters } : {}
    return {
      updatePlain: () =>
        Object(target).updateOne(filter, testCase.plainUpdate?.(order) ?? update(), {
          ...options,
          updatePipeline: true,
        }),
      updateFenced: (grant = newerGrant) => fence.updateOne(target, grant, filter, update(), options),
      read: () => orders().findOne({ _id }, { projection: { _id: 0 } }),
    }
  }

  describe.each([
    ['a collection', COMMON_CASES],
    ['a model', { ...COMMON_CASES, ...MODEL_ONLY_CASES }],
  ])('on %s', (targetKind, cases) => {
    it.each(Object.entries(cases))('%s: writes like the plain call, and rejects a stale token', async (_, testCase) => {
      const control = await insertOrder(testCase, targetKind)
      const order = await insertOrder(testCase, targetKind)

      await control.updatePlain()
      expect(await control.read()).not.toEqual(INITIAL_ORDER)
      const expected = { ...(await control.read()), fence: newerGrant.token }

      expect(await order.updateFenced()).toBe('written')
      expect(await order.read()).toEqual(expected)

      await expect(order.updateFenced(olderGrant)).rejects.toThrow(StaleTokenError)
      expect(await order.read()).toEqual(expected)
    })
  })

  it.each([
    ['is immutable', { immutable: true }, /mutable field/],
    ['has a default', { default: 0 }, /no default/],
    ['has a setter', { set: Math.log10 }, /no setter/],
  ])('a model is rejected if the token field of a discriminator %s', async (_, options, message) => {
    const order = await insertOrder({ giftFields: { fence: { type: Number, ...options } } })

    await expect(order.updateFenced()).rejects.toThrow(message)
    expect(await order.read()).toEqual(INITIAL_ORDER)
  })

  it('a model is rejected if its token field has a setter', async () => {
    const schema = new Schema({ fence: { type: Number, set: Math.log10 } }, { autoCreate: false })
    const Order = connection.model(uniqueName(), schema, collectionName)

    await expect(fence.updateOne(Order, newerGrant, {}, setPaid())).rejects.toThrow(/no setter for the field fence/)
  })

  it('a spread document beside an update operator is rejected, and nothing is written', async () => {
    const order = await insertOrder({ update: (loaded) => ({ ...loaded, $inc: { count: 1 } }) })

    await expect(order.updateFenced()).rejects.toMatchObject({ option: 'update' })
    expect(await order.read()).toEqual(INITIAL_ORDER)
  })

  it('a stale write is rejected even if a hook rebuilds the filter from its _id', async () => {
    const hook: UpdateCase['hook'] = (query) => query.setQuery({ _id: query.getFilter()._id })
    const order = await insertOrder({ hook }, 'a model', newerGrant.token)

    await expect(order.updateFenced(olderGrant)).rejects.toThrow(StaleTokenError)
    expect(await order.read()).toMatchObject({ status: 'open' })
  })

  it("a hook's condition does not replace the filter's condition on the same field", async () => {
    // The stored city is Bonn, so the update would match if the hook's condition won.
    const order = await insertOrder({
      filter: { 'address.city': 'Rome' },
      hook: (query) => query.where({ 'address.city': 'Bonn' }),
    })

    expect(await order.updateFenced()).toBe('not matched')
  })
}
