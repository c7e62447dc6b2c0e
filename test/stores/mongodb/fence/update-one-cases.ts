// `fence.updateOne` beside the plain `updateOne` of the driver and of Mongoose, for each form of filter and update.
import type { Mongoose, Query, SchemaOptions } from 'mongoose'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { StaleTokenError } from '../../../../src/index.js'
import { mongodbFence } from '../../../../src/stores/mongodb/index.js'
import { makeGrant, uniqueName } from '../harness.js'

const [older, newer] = [makeGrant('orders', 2 ** 51), makeGrant('orders', 2 ** 51 + 1)]
const paid = () => ({ $set: { status: 'paid' } })
/** A request body with the names that a spread document has. */
const BODY = { $__: { strictMode: true }, _doc: { status: 'refunded', count: 9 } }

const STORED = {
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
  fence: older.token,
}

interface Form {
  readonly filter?: object
  /** `order` is a loaded document whose status was changed to `paid`. */
  readonly update?: (order: object) => object
  /** The update that the plain call gets instead, where Mongoose would mishandle `update`. */
  readonly plain?: Form['update']
  readonly select?: string
  readonly arrayFilters?: Record<string, unknown>[]
  readonly schema?: SchemaOptions
  /** Further fields of the discriminator `Gift`. */
  readonly child?: object
  readonly hook?: (query: Query<unknown, unknown>) => unknown
}

const setting = (path: string) => () => ({ $set: { status: 'paid', [path]: 'new' } })

const spreadAsSet = (order: object) => ({ $set: { ...order } })

const FORMS: Record<string, Form> = {
  operators: { update: () => ({ ...paid(), $inc: { count: 1 }, $unset: { labels: 1 } }) },
  'a pipeline': { update: () => [paid()] },
  'a Map as $set': { update: () => ({ $set: new Map([['status', 'paid']]) }), plain: paid },
  'a document as $set': { update: (order) => ({ $set: order }) },
  'a partly loaded document as $set': { select: 'status', update: (order) => ({ $set: order, $inc: { count: 1 } }) },
  'a document as $set whose nested fields were not loaded': {
    filter: { kind: 'Gift' },
    select: '-address.city -box.size',
    update: (order) => ({ $set: order }),
  },
  'a filter with $text': { filter: { $text: { $search: 'urgent' } } },
  'a filter with $near': { filter: { place: { $near: [0, 0] } } },
  'a discriminator': { filter: { kind: 'Gift' }, update: setting('greeting') },
  'a discriminator under $in, and its field': { filter: { kind: { $in: ['Gift'] }, 'box.size': 2 } },
  'an embedded discriminator': { filter: { 'payment.kind': 'Card' }, update: setting('payment.charge') },
  'an embedded discriminator under $eq': {
    filter: { 'payment.kind': { $eq: 'Card' } },
    update: setting('payment.charge'),
  },
  'an embedded discriminator under $in': {
    filter: { 'payment.kind': { $in: ['Card'] } },
    update: setting('payment.charge'),
  },
  'a discriminator in an array': { filter: { 'refunds.kind': 'Card' }, update: setting('refunds.$.charge') },
  'a discriminator under $elemMatch': {
    filter: { refunds: { $elemMatch: { kind: 'Card' } } },
    update: setting('refunds.$.charge'),
  },
  'a discriminator in arrayFilters': {
    arrayFilters: [{ 'one.kind': 'Card' }],
    update: setting('refunds.$[one].charge'),
  },
}

const FORMS_OF_MODELS: Record<string, Form> = {
  'fields without $set': { update: () => ({ status: 'paid' }) },
  'a spread document': { update: (order) => ({ ...order }), plain: spreadAsSet },
  'a spread document as $set': { update: spreadAsSet },
  'a spread document with a property that is no field': {
    schema: { strict: false },
    update: (order) => ({ ...order, _password: 'secret' }),
    plain: spreadAsSet,
  },
  'a spread document and further fields': {
    filter: { kind: 'Gift' },
    update: (order) => ({ ...order, count: 5, address: { city: 'Rome' }, greeting: 'new' }),
    plain: (order) => spreadAsSet(Object.assign(order, { count: 5, address: { city: 'Rome' }, greeting: 'new' })),
  },
  'defaults before a spread document': { update: (order) => ({ $set: { status: 'draft', count: 0, ...order } }) },
  'a document as $set whose object was emptied': {
    update: (order) => ({ $set: Object.assign(order, { delivery: {} }) }),
    plain: () => ({ status: 'paid', delivery: {} }),
  },
  'a document as $set whose untyped object was emptied in place': {
    update: (order) => {
      delete Object(order).extras.ribbon
      return { $set: order }
    },
    plain: () => ({ status: 'paid', extras: {} }),
  },
  'a document as $set whose nested field was changed without being marked': {
    update: (order) => {
      Object(order).set('address.city', 'Rome').unmarkModified('address.city')
      return { $set: order }
    },
  },
  'JSON that resembles a document': { update: () => ({ ...BODY, status: 'paid' }), plain: paid },
  'such JSON as $set': { update: () => ({ $set: { ...BODY, status: 'paid' } }), plain: paid },
  'such JSON with an array': {
    update: () => ({ $set: { ...BODY, $__: [], 'address.city': 'Rome' } }),
    plain: () => ({ 'address.city': 'Rome' }),
  },
  'a discriminator that cannot store the token': {
    child: { fence: { type: Number, immutable: true } },
    filter: { kind: 'Gift', 'box.size': '2', 'payment.kind': 'Card' },
    update: setting('payment.charge'),
  },
}

export function defineUpdateOneTests(odm: Mongoose, url: () => string): void {
  const { Schema } = odm
  const name = uniqueName()
  const connection = odm.createConnection()
  const fence = mongodbFence(connection)
  const orders = () => connection.getClient().db().collection<{ _id: string }>(name)
  beforeAll(async () => {
    await connection.openUri(url())
    await orders().createIndexes([{ key: { note: 'text' } }, { key: { place: '2d' } }])
  })
  afterAll(() => connection.close())

  function modelOf({ schema: options, child, hook }: Form) {
    const payment = () => new Schema({}, { _id: false, discriminatorKey: 'kind' })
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
      payment: payment(),
      refunds: [payment()],
      fence: Number,
    }
    const schema = new Schema(fields, { discriminatorKey: 'kind', autoCreate: false, autoIndex: false, ...options })
    for (const path of ['payment', 'refunds'])
      Object(schema.path(path)).discriminator('Card', new Schema({ charge: String }, { _id: false }))
    if (hook) {
      schema.pre('updateOne', function () {
        hook(this)
      })
    }
    const Order = connection.model(uniqueName(), schema, name)
    Order.discriminator(
      uniqueName(),
      new Schema({ _id: String, greeting: String, box: { size: Number }, ...child }),
      'Gift',
    )
    return Order
  }

  async function newOrder(form: Form, through = 'a model', token = older.token) {
    const [_id, Order] = [uniqueName(), modelOf(form)]
    await orders().insertOne({ _id, ...STORED, ...{ fence: token } })
    const order = Object.assign(await Order.findById(_id, form.select).orFail(), { status: 'paid' })
    const target = through === 'a model' ? Order : orders()
    const filter = { _id, ...form.filter }
    const update = () => (form.update ?? paid)(order)
    const options = form.arrayFilters ? { arrayFilters: form.arrayFilters } : {}
    return {
      plain: () =>
        Object(target).updateOne(filter, form.plain?.(order) ?? update(), { ...options, updatePipeline: true }),
      fenced: (grant = newer) => fence.updateOne(target, grant, filter, update(), options),
      read: () => orders().findOne({ _id }, { projection: { _id: 0 } }),
    }
  }

  describe.each([
    ['a collection', FORMS],
    ['a model', { ...FORMS, ...FORMS_OF_MODELS }],
  ])('through %s', (through, forms) => {
    it.each(Object.entries(forms))('%s stores the same fields as the plain call, and the token', async (_, form) => {
      const [control, order] = [await newOrder(form, through), await newOrder(form, through)]
      await control.plain()
      expect(await control.read()).not.toEqual(STORED)
      const expected = { ...(await control.read()), fence: newer.token }
      expect(await order.fenced()).toBe('written')
      expect(await order.read()).toEqual(expected)
      await expect(order.fenced(older)).rejects.toThrow(StaleTokenError)
      expect(await order.read()).toEqual(expected)
    })
  })

  it('a spread document beside an operator is rejected', async () => {
    const order = await newOrder({ update: (loaded) => ({ ...loaded, $inc: { count: 1 } }) })
    await expect(order.fenced()).rejects.toMatchObject({ option: 'update' })
    expect(await order.read()).toEqual(STORED)
  })

  it('a hook that rebuilds the filter from its _id admits no stale write', async () => {
    const hook: Form['hook'] = (query) => query.setQuery({ _id: query.getFilter()._id })
    const order = await newOrder({ hook }, 'a model', newer.token)
    await expect(order.fenced(older)).rejects.toThrow(StaleTokenError)
    expect(await order.read()).toMatchObject({ status: 'open' })
  })

  it("a hook's condition does not replace a condition of the filter", async () => {
    const order = await newOrder({
      filter: { 'address.city': 'Rome' },
      hook: (query) => query.where({ 'address.city': 'Bonn' }),
    })
    expect(await order.fenced()).toBe('not matched')
  })
}
