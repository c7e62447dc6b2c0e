// A webhook that was confirmed has been credited, and none is credited twice.
import { expect } from 'vitest'
import { type Feature, usesSetupCall } from '../feature.js'

export default {
  runsIn: (scenario) => scenario.store === 'postgres' && usesSetupCall(scenario),
  prepare: (pool) => pool.query('create table credits (key text)'),
  jobs: ['credits'],

  async expectSafe({ lines, pool }) {
    const credited: string[] = (await pool.query('select key from credits')).rows.map(({ key }) => key)
    const confirmed = lines.filter(({ type }) => type === 'done').map(({ key }) => key)

    expect(credited).toHaveLength(new Set(credited).size)
    expect(credited).toEqual(expect.arrayContaining(confirmed))
  },

  warnings: () => ({}),
} satisfies Feature
