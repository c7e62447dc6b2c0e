// A job that nests locks, the cache and a fenced transaction writes each time once, in the order of its tokens.
import { expect } from 'vitest'
import type { Feature } from '../feature.js'
import cache from './cache.js'
import schedule from './schedule.js'

export default {
  runsIn: ({ store }) => ['postgres', 'redis', 'quorum'].includes(store),
  prepare: (pool) => pool.query('create table settlements (id serial, tenant text, time int8, token int8, fee text)'),
  jobs: ['settlement'],

  async expectSafe({ lines, tenant, pool, storeWasUnsafe }) {
    const stored = 'select time::float8, token::float8, fee from settlements where tenant = $1 order by id'
    const { rows } = await pool.query(stored, [tenant])
    const confirmed = lines.filter(({ type, at }) => type === 'done' && !storeWasUnsafe(at))
    for (const { time, token } of confirmed) {
      expect(rows.filter((row) => row.time === time)).toContainEqual({ time, token, fee: `fee of ${tenant}` })
    }
    const safe = rows.filter((row) => confirmed.some(({ token }) => token === row.token))
    const [times, tokens] = [safe.map(({ time }) => time), safe.map(({ token }) => token)]
    expect(times).toEqual([...new Set(times)])
    expect(tokens).toEqual([...new Set(tokens)].sort((a, b) => a - b))
  },

  warnings: (scene) => ({
    may: [schedule, ...(scene.store === 'redis' ? [cache] : [])].flatMap((feature) =>
      Object.values(feature.warnings(scene)).flat(),
    ),
  }),
} satisfies Feature
