// Each confirmed value is saved exactly once, in order, and by its own tenant.
import { expect } from 'vitest'
import type { Feature } from '../feature.js'

const SAVE_FAILED = 'HOLDFAST_SAVE_FAILED'

export default {
  // The journal is in the application's Postgres, which an event affects only if it is also the lease store. The
  // feature also runs with a quorum, where one member is frozen.
  runsIn: ({ store }) => store === 'postgres' || store === 'quorum',
  prepare: (pool) => pool.query('create table counts (place serial, tenant text, key text, n int)'),
  jobs: ['save'],

  async expectSafe({ lines, tenant, pool, event }) {
    const { rows } = await pool.query('select key, n from counts where tenant = $1 order by place', [tenant])
    const savedByKey = new Map<string, number[]>()
    for (const { key, n } of rows) savedByKey.set(key, [...(savedByKey.get(key) ?? []), n])

    for (const [key, values] of savedByKey) {
      expect(key.split('/')[0]).toBe(tenant)
      expect(values).toEqual([...new Set(values)].sort((a, b) => a - b))
    }

    // A dropped journal, an abandoned primary and a restore lose values.
    if (['migration', 'planned-failover', 'restored-backup'].includes(event)) return
    const unsaved = lines.filter(({ type, key, n }) => type === 'confirmed' && !savedByKey.get(key)?.includes(n))
    expect(unsaved).toEqual([])
  },

  warnings({ event }) {
    switch (event) {
      case 'hung-work':
      case 'server-restart':
      case 'changed-credentials':
        return { must: [SAVE_FAILED] }
      case 'migration':
        return { must: ['HOLDFAST_TABLES_REPAIRED'], may: [SAVE_FAILED] }
      case 'planned-failover':
      case 'failover-at-one-address':
      case 'half-open-connections':
      case 'slow-server':
      case 'restored-backup':
        return { may: [SAVE_FAILED] }
      default:
        return {}
    }
  },
} satisfies Feature
