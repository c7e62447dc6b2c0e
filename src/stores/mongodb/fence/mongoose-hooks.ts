// A hook of Mongoose can replace the `$and` or the `$set` to which `fence.updateOne` has added the token, and a stale write
// would then succeed. Mongoose casts a query after its last hook, so whatever is missing is added again at that point.
import type { Document } from '../driver/client.js'

interface MongooseQuery {
  cast(...args: unknown[]): unknown
  and(conditions: readonly object[]): unknown
  getFilter(): Document
  getUpdate(): Document | Document[] | null
  setUpdate(update: Document | Document[]): unknown
}

interface QueryFence {
  /** The caller's filter, and the condition on the token. */
  readonly conditions: readonly object[]
  readonly tokenField: string
  readonly token: number
}

export function keepFenceAfterHooks(pendingQuery: unknown, fence: QueryFence): void {
  const query = pendingQuery as MongooseQuery
  const tokenUpdate = { [fence.tokenField]: fence.token }

  // Private API of mongoose: that a query calls its own cast after all hooks. A hook may call it earlier too.
  const { cast } = query
  query.cast = (...args) => {
    // The caller's filter is restored too, or the update could hit another document.
    if (!requiresToken(query.getFilter(), fence)) query.and(fence.conditions)

    const update = query.getUpdate() ?? {}
    if (Array.isArray(update)) update.push({ $set: tokenUpdate })
    else query.setUpdate({ ...update, $set: { ...(update.$set as Document), ...tokenUpdate } })
    return cast.apply(query, args)
  }
}

/** Conditions that are still there must not be repeated, because MongoDB rejects a second `$text` or `$near`. */
function requiresToken(filter: Document, fence: QueryFence): boolean {
  if (Number(Object(filter[fence.tokenField]).$not?.$gt) === fence.token) return true
  return Array.isArray(filter.$and) && filter.$and.some((condition) => requiresToken(Object(condition), fence))
}
