// Finds the keys for a background pass of pruning, with no memory of earlier passes. The expiry has no index, because
// every renewal would have to update it. Instead, a pass samples a few pages to find one expired row, and then examines
// the keys around that row.
import { literal } from './names.js'

/** A pass samples one page for this many of its keys. A page has about 40 rows. */
const KEYS_PER_SAMPLED_PAGE = 8

/**
 * SQL for the key after which a pass of `limit` keys begins, so that an expired row is in its middle. Null if the sample
 * has no expired row.
 */
export const passStartSql = (table: string, isExpired: string, limit: string): string => `(
  select coalesce((select key from ${table} where key < sample.key order by key desc offset ${limit} / 2 limit 1), '')
  from (
    select key from ${table} tablesample system (least(100, 100.0 * ${limit} / ${KEYS_PER_SAMPLED_PAGE}
      * current_setting('block_size')::int / greatest(1, pg_relation_size(${literal(table)}::regclass))))
    where ${isExpired} order by random() limit 1
  ) sample)`
