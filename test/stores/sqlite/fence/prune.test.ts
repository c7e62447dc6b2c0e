// `fence.prune` on SQLite. fence-cases.ts runs it on every driver.
import { DatabaseSync } from '@photostructure/sqlite'
import { expect, it, onTestFinished } from 'vitest'
import { sqliteFence } from '../../../../src/stores/sqlite/index.js'
import { definePruneTests } from '../../../fence/prune-cases.js'

definePruneTests(() => {
  const [db, fence] = [new DatabaseSync(':memory:'), sqliteFence()]
  onTestFinished(() => db.close())
  return {
    write: async (grant) => fence.transaction(db, grant),
    async seed(resources, token) {
      for (const resource of resources) db.prepare("INSERT INTO holdfast_fence VALUES (?, ?, 'a')").run(resource, token)
    },
    async prune(options, before) {
      const prepare = (sql: string) => {
        if (sql.startsWith('DELETE')) before?.()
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

it.each(['UTF-8', 'UTF-16le'])('prune searches only the range of its prefix, in %s', (encoding) => {
  const [db, fence] = [new DatabaseSync(':memory:'), sqliteFence()]
  onTestFinished(() => db.close())
  db.exec(`PRAGMA encoding = '${encoding}'`)
  const token = (Date.now() - 60_000) * 1_000
  for (const key of ['a', 'b', 'bÿ', 'b😀', 'c']) fence.transaction(db, { key, token, claim: 'a', holder: 'a' })
  const plans: unknown[] = []
  const prepare = (sql: string) => {
    if (sql.startsWith('SELECT resource')) plans.push(...db.prepare(`EXPLAIN QUERY PLAN ${sql}`).all())
    return db.prepare(sql)
  }
  expect(fence.prune({ prepare, exec: (sql: string) => db.exec(sql) }, { olderThanMs: 1_000, prefix: 'b' })).toBe(3)
  expect(plans).toMatchObject([{ detail: expect.stringContaining('resource>? AND resource<?') }])
})
