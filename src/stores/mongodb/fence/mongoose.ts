// Adapts the filter and the update of `fence.updateOne` to Mongoose, which silently drops the fields that it does not expect.
//
// `fence.updateOne` is the only call that also works with Mongoose 6 and 7 (`mongodb` 4 and 5), where the others fail
// with a version error. With Mongoose 7, a filter with `$text` or `$near` fails.
import { hasMethods } from '../../../core/checks.js'
import { InvalidArgumentError } from '../../../core/errors.js'
import { isPlainObject } from '../../../core/options.js'
import type { Document, MongodbSession } from '../driver/client.js'

export interface MongooseModel {
  readonly base: {
    trusted(filter: object): object
    readonly transactionAsyncLocalStorage?: { getStore(): { session?: MongodbSession } | undefined }
  }
  readonly schema: Schema
}

interface Schema {
  readonly discriminators?: Readonly<Record<string, Schema>>
  get(option: string): unknown
  pathType(name: string): string
  path(name: string): { instance: string; defaultValue?: unknown; options: { immutable?: unknown } } | undefined
}

/** A document that has not been spread, and so still has its methods. */
interface WholeDocument {
  // Private API of mongoose: a document's toBSON, which returns the fields that the driver would store.
  toBSON(): Document
  isModified(path: string): boolean
}

/** Listed by name, because a document's own properties, such as `$isNew`, begin with `$` too. */
const OPERATOR = /^\$(set|unset|inc|mul|min|max|rename|currentDate|push|pop|pull|pullAll|addToSet|bit)$/

export const isPlainDocument = (value: unknown): value is Document =>
  typeof value === 'object' && value !== null && isPlainObject(value)

const childrenOf = (schema: Schema): Schema[] => Object.values(schema.discriminators ?? {})

const hasPath = (schema: Schema, name: string): boolean => ['real', 'nested'].includes(schema.pathType(name))

/** Mongoose silently drops a field that its schema is missing or that is immutable, and a stale write would succeed. */
function canStoreToken(schema: Schema, field: string): boolean {
  const path = schema.path(field)
  return ['Number', 'Double', 'BigInt'].includes(path?.instance ?? '') && !path?.options.immutable
}

export function checkModel(model: MongooseModel, field: string): MongooseModel {
  // Private API of mongoose: a path's defaultValue, to find a default however it was declared.
  if (model.schema.path(field)?.defaultValue !== undefined) {
    const expected = `must have no default for the field ${field}: save() could replace a stored token with the default`
    throw new InvalidArgumentError('model', model, expected)
  }
  if (canStoreToken(model.schema, field)) return model
  throw new InvalidArgumentError(
    'model',
    model,
    `must have a mutable field for the token: add { ${field}: Number } to its schema`,
  )
}

/**
 * Returns the conditions that can select a discriminator. They have to be repeated beside `$and`, because Mongoose looks
 * for them only at the top level. Repeating others would do harm: MongoDB rejects a second `$text` or `$near`, and a hook
 * that rebuilds the filter from a repeated `_id` would admit stale writes.
 */
export function discriminatorConditions(filter: object, { schema }: MongooseModel, field: string): Document {
  const canSelectChild = childrenOf(schema).every((child) => canStoreToken(child, field))
  const isRepeated = ([name, condition]: [string, unknown]): boolean => {
    if (name === schema.get('discriminatorKey')) return canSelectChild && isEquality(condition)
    // Without the discriminator key, Mongoose cannot cast a condition on a child's field.
    if (!canSelectChild && !hasPath(schema, name.split('.')[0] as string)) return false
    return isEquality(condition) ? name.includes('.') : '$elemMatch' in (condition as Document)
  }
  return Object.fromEntries(Object.entries(filter).filter(isRepeated))
}

const isEquality = (condition: unknown): boolean =>
  !isPlainDocument(condition) || '$eq' in condition || (Array.isArray(condition.$in) && condition.$in.length === 1)

/** Whether `value` is a document, or a spread one. Parsed JSON can have the same names, but has no class instances. */
function isDocument(value: unknown): boolean {
  // Private API of mongoose: a document's $__, to recognize it even after a spread.
  const state: unknown = Object(value).$__
  return typeof state === 'object' && state !== null && !Array.isArray(state) && !isPlainObject(state)
}

export const isHydratedDocument = (value: unknown): value is WholeDocument =>
  isDocument(value) && hasMethods(Object(value), 'toBSON')

/**
 * Returns a document's fields, including an object that the application has emptied, which `toBSON` omits. Mongoose also
 * has an empty object in place of nested fields that were not loaded. That one is left out, because it would erase them.
 */
export function loadedFields(document: WholeDocument, model: MongooseModel): Document {
  const filled = document.toBSON()
  const schemas = [model.schema, ...childrenOf(model.schema)]
  const isLoaded = (name: string): boolean =>
    schemas.every((one) => one.pathType(name) !== 'nested') || name in filled || document.isModified(name)
  return Object.fromEntries(
    Object.entries(unwrapSpreadDocument({ ...document }, model)).filter(([name]) => isLoaded(name)),
  )
}

/** Mongoose replaces a spread document with its `_doc`, which would drop a token beside it. So this unwraps it first. */
export function unwrapSpreadDocument(fields: Document, { schema }: MongooseModel): Document {
  if (fields.$__ === undefined) return fields
  // Private API of mongoose: a document's _doc, to find its fields after a spread.
  const { $__: _state, _doc: stored, ...beside } = fields
  // The `_doc` of a request body must not override the fields that the application has set.
  if (!isDocument(fields)) return beside
  const operator = Object.keys(beside).find((name) => OPERATOR.test(name))
  if (operator !== undefined) {
    const expected = 'must not have an operator beside a spread document: pass the document as $set'
    throw new InvalidArgumentError('update', operator, expected)
  }
  // A document's other properties, such as a password that a virtual has kept, are not data.
  const schemas = [schema, ...childrenOf(schema)]
  // Fields before the spread, as in `{ ...defaults, ...doc }`, must not replace the document's.
  const later = Object.entries(fields).slice(Object.keys(fields).indexOf('_doc') + 1)
  const added = later.filter(([name]) => schemas.some((one) => hasPath(one, name)))
  return { ...(stored as Document), ...Object.fromEntries(added) }
}
