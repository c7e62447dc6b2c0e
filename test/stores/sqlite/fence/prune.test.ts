// @module-tag unit
// Runs the shared tests of `fence.prune` on SQLite, and checks its query plan. fence-cases.ts has a basic case that
// runs on every driver.
import { DatabaseSync } from '@photostructure/sqlite'
import { expect, it, onTestFinished } from 'vitest'
import { sqliteFence } from '../../../../src/stores/sqlite/index.js'
import { definePruneTests } from '../../../fence/prune-cases.js'

definePruneTests(() => {
  const db = new DatabaseSync(':memory:')
  const fence = sqliteFence()
  onTestFinished(() => db.close())

  return {
    write: async (grant) => fence.transaction(db, grant),
    async seed(resources, token) {
      for (const resource of resources) db.prepare("INSERT INTO holdfast_fence VALUES (?, ?, 'a')").run(resource, token)
    },
    async prune(options, beforeDelete) {
      const prepare = (sql: string) => {
        if (sql.startsWith('DELETE')) beforeDelete?.()
        return db.prepare(sql)
      }
      return fence.prune({ prepare, exec: (sql: string) => db.exec(sql) }, options)
    },
    stored: async () =>
      db
        .prepare('SELECT resource FROM holdfast_fence')
        .all()
        .map(({ resource }) => String(resource)),
  }
})

it.each(['UTF-8', 'UTF-16le'])(
  'prune with a prefix searches only that range of the index, in a %s database',
  (encoding) => {
    const db = new DatabaseSync(':memory:')
    const fence = sqliteFence()
    onTestFinished(() => db.close())
    db.exec(`PRAGMA encoding = '${encoding}'`)

    const token = (Date.now() - 60_000) * 1_000 // a minute ago, in microseconds
    // The range of the prefix must include the non-ASCII keys, whose bytes depend on the encoding.
    for (const key of ['a', 'b', 'bÿ', 'b😀', 'c']) fence.transaction(db, { key, token, claim: 'a', holder: 'a' })

    const plans: unknown[] = []
    const prepare = (sql: string) => {
      if (sql.startsWith('SELECT resource')) plans.push(...db.prepare(`EXPLAIN QUERY PLAN ${sql}`).all())
      return db.prepare(sql)
    }

    expect(fence.prune({ prepare, exec: (sql: string) => db.exec(sql) }, { olderThanMs: 1_000, prefix: 'b' })).toBe(3)
    expect(plans).toMatchObject([{ detail: expect.stringContaining('resource>? AND resource<?') }])
  },
)
