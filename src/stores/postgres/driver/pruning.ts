// Finds the keys for a background pass of pruning, with no memory of earlier passes. An index on the expiry would make
// every renewal write index entries. So a pass samples a few pages for an expired row, and walks the primary key there.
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
