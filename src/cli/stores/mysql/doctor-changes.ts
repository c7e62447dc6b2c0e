// `holdfast doctor` for the MySQL triggers that record row changes for `cache.follow`. Only the change log with the
// default name is checked, and nothing is repaired.
import type { Pool } from 'mysql2/promise'
import { systemClock } from '../../../core/clock.js'
import { queryAsText, readAccounts, readInstalledTriggers } from '../../../stores/mysql/changes/catalog.js'
import { MysqlDriver } from '../../../stores/mysql/driver/mysql2.js'
import { type Finding, finding, note, problem, warning } from '../../doctor/finding.js'
import { createCatalogExecutor } from '../sql-doctor.js'

const CHECK_NAME = 'triggers of follow'

/** With the store's `database` option, the pool's connections may be in any database. */
export async function changeLogFinding(pool: Pool, database?: string): Promise<Finding | undefined> {
  const catalog = createCatalogExecutor(new MysqlDriver(pool, systemClock, { database }), 'a check of the triggers')
  const triggers = await readInstalledTriggers(catalog, undefined, 'holdfast_changes')
  if (triggers.length === 0) return undefined

  const definers = [...new Set(triggers.map(({ definer }) => definer))]
  const accounts = await readAccounts(catalog)
  const [[user] = []] = await queryAsText(catalog, 'SELECT CURRENT_USER()')
  const unknownDefiners = definers.filter((definer) => definer !== user && !accounts?.includes(definer))
  if (unknownDefiners.length > 0 && accounts !== undefined) {
    const advice = 'writes to the followed tables fail: call cache.follow() again, or restore the account'
    return finding(CHECK_NAME, `their definer was dropped: ${unknownDefiners.join(', ')}`, [], problem(advice))
  }

  const isOutdated = triggers.some(({ label }) => label === '')
  return finding(
    CHECK_NAME,
    `${isOutdated ? 'outdated, ' : ''}defined by ${definers.join(', ')}`,
    [],
    isOutdated &&
      warning('a changed column type can make writes fail: call cache.follow() as a user with the TRIGGER privilege'),
    unknownDefiners.length > 0 &&
      note(
        'this user cannot list accounts: check that the definer exists, because writes to the tables fail without it',
      ),
  )
}
