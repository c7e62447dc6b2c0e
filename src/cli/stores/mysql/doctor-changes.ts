// `doctor` on the triggers of a change log in MySQL, under its default name. It repairs nothing.
import type { Pool } from 'mysql2/promise'
import { systemClock } from '../../../core/clock.js'
import { installedTriggers, knownAccounts, textRows } from '../../../stores/mysql/changes/catalog.js'
import { MysqlDriver } from '../../../stores/mysql/driver/mysql2.js'
import { type Finding, finding, note, problem, warning } from '../../doctor/finding.js'
import { catalogOf } from '../sql-doctor.js'

const WHAT = 'triggers of follow'

/** Returns undefined if this user sees no such trigger. */
export async function changeLogFinding(pool: Pool): Promise<Finding | undefined> {
  const catalog = catalogOf(new MysqlDriver(pool, systemClock), 'a check of the triggers')
  const triggers = await installedTriggers(catalog, 'holdfast_changes')
  if (triggers.length === 0) return undefined
  const definers = [...new Set(triggers.map(({ definer }) => definer))]
  const accounts = await knownAccounts(catalog)
  const [[user] = []] = await textRows(catalog, 'SELECT CURRENT_USER()')
  const others = definers.filter((definer) => definer !== user && !accounts?.includes(definer))
  if (others.length > 0 && accounts !== undefined) {
    const advice = 'writes to the followed tables fail until follow is called again, or the account is restored'
    return finding(WHAT, `their definer was dropped: ${others.join(', ')}`, [], problem(advice))
  }
  const isOutdated = triggers.some(({ label }) => label === '')
  return finding(
    WHAT,
    `${isOutdated ? 'outdated, ' : ''}defined by ${definers.join(', ')}`,
    [],
    isOutdated && warning('a changed column type can make writes fail: call follow as a user who may create triggers'),
    others.length > 0 &&
      note('this user cannot see whether that account exists. Without it, writes to the tables fail'),
  )
}
