// Deletes the fence's old rows. Most stores issue timestamps in µs as tokens, which gives a row its age. Each batch is
// one statement, so a process that freezes while it prunes keeps no lock.
import { PRUNE_BATCH_SIZE, type PruneRequest, pruneInBatches } from '../../../fence/prune.js'
import type { Executor } from '../../shared/sql/driver.js'
import { isOldTokenSql, pruneDeniedError, retryOnConflict } from '../../shared/sql/fence.js'
import { classifyError } from '../driver/failure.js'
import { NOW_US_SQL, quoteLiteral } from '../driver/names.js'

const IS_OLD_SQL = isOldTokenSql('$3::text::bigint')

/**
 * Parameters: the last resource of the previous batch, the prefix, and the cutoff. Returns the number of deleted rows,
 * and the last resource if more can follow. Names with the prefix are adjacent, so the first name without it ends the
 * pruning.
 */
const deleteBatchSql = (table: string): string => `with page as materialized (
  select * from (
    select resource, token from ${table}
    where resource > $1::text and resource >= $2::text order by resource limit ${PRUNE_BATCH_SIZE}
  ) following where starts_with(resource, $2::text)
), unused as materialized (
  select resource from ${table}
  where resource = any(array(select resource from page where ${IS_OLD_SQL})) for update skip locked
), deleted as (
  delete from ${table} where resource = any(array(select resource from unused)) and ${IS_OLD_SQL} returning 1
)
select (select count(*) from deleted)::text as deleted,
  (select max(resource) from page having count(*) = ${PRUNE_BATCH_SIZE}) as last`

/** `table` must already be quoted. */
export async function pruneFence(db: Executor, table: string, { olderThanUs, prefix }: PruneRequest): Promise<number> {
  try {
    const [clockRow] = (
      await db.query(`select ${NOW_US_SQL}::text as us where to_regclass(${quoteLiteral(table)}) is not null`)
    ).rows
    // The first fenced transaction has yet to create the table.
    if (clockRow === undefined) return 0

    const [nowUs] = clockRow
    const cutoffUs = String(Number(nowUs) - olderThanUs)
    const sql = deleteBatchSql(table)
    return await pruneInBatches(async (afterResource) => {
      const { rows } = await retryOnConflict(classifyError, () => db.query(sql, [afterResource, prefix, cutoffUs]))
      const [deleted, lastResource] = rows[0] as [string, string | null]
      return { deleted: Number(deleted), last: lastResource ?? undefined }
    })
  } catch (error) {
    throw classifyError(error) === 'denied' ? pruneDeniedError(table, error) : error
  }
}
