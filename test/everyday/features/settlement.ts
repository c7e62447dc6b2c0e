// A job that combines locks, the cache and a fenced transaction writes one row for each scheduled run, in token order.
import { expect } from 'vitest'
import type { Feature } from '../feature.js'
import cache from './cache.js'
import schedule from './schedule.js'

export default {
  runsIn: ({ store }) => ['postgres', 'redis'].includes(store),
  prepare: (pool) => pool.query('create table settlements (id serial, tenant text, time int8, token int8, fee text)'),
  jobs: ['settlement'],

  async expectSafe({ lines, tenant, pool, storeWasUnsafe }) {
    const sql = 'select time::float8, token::float8, fee from settlements where tenant = $1 order by id'
    const { rows } = await pool.query(sql, [tenant])

    const confirmed = lines.filter(({ type, atMs }) => type === 'done' && !storeWasUnsafe(atMs))
    for (const { time, token } of confirmed) {
      expect(rows.filter((row) => row.time === time)).toContainEqual({ time, token, fee: `fee of ${tenant}` })
    }

    const confirmedRows = rows.filter((row) => confirmed.some(({ token }) => token === row.token))
    const times = confirmedRows.map(({ time }) => time)
    const tokens = confirmedRows.map(({ token }) => token)
    expect(times, 'a run was written twice').toEqual([...new Set(times)])
    expect(tokens, 'tokens do not rise').toEqual([...new Set(tokens)].sort((a, b) => a - b))
  },

  warnings: (scenario) => ({
    may: [schedule, ...(scenario.store === 'redis' ? [cache] : [])].flatMap((feature) =>
      Object.values(feature.warnings(scenario)).flat(),
    ),
  }),
} satisfies Feature
