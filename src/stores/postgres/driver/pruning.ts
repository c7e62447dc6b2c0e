// Chooses where to look for expired rows. Expired rows are deleted in the background, in passes that each examine a
// limited range of keys. A process may be short-lived, so a pass cannot rely on knowing where the previous pass
// stopped. The expiry column has no index, because every renewal would have to update that index. Instead, a pass
// samples a few pages of the table to find one expired row, and then examines the keys around that row.
import { quoteLiteral } from './names.js'

/** Sets the size of the sample: a pass of 80 keys samples about 10 pages. A page has about 40 rows. */
const KEYS_PER_SAMPLED_PAGE = 8

/**
 * Returns an SQL expression that chooses where a pass starts. The expression picks an expired row from the sample, and
 * goes back by `limit / 2` keys. The pass examines the next `limit` keys, so the expired row is in the middle. The
 * expression is null if the sample has no expired row.
 */
export const passStartSql = (table: string, isExpired: string, limit: string): string => `(
  select coalesce((select key from ${table} where key < sample.key order by key desc offset ${limit} / 2 limit 1), '')
  from (
    select key from ${table} tablesample system (least(100, 100.0 * ${limit} / ${KEYS_PER_SAMPLED_PAGE}
      * current_setting('block_size')::int / greatest(1, pg_relation_size(${quoteLiteral(table)}::regclass))))
    where ${isExpired} order by random() limit 1
  ) sample)`
