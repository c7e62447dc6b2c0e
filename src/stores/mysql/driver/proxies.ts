// Keeps proxies from answering in place of the server. MaxScale, ProxySQL and Cloudflare Hyperdrive can answer a SELECT
// from a cache when its text and parameters repeat. So a SELECT gets an extra parameter that is different in each call.
// A CALL needs no such parameter, because these proxies never cache a CALL.
import { withCacheBuster } from '../../shared/sql/cache-buster.js'
import type { Statement } from '../../shared/sql/driver.js'
import type { Values } from './client.js'

/** A condition that is always true, and only adds the extra parameter. Its `?` must be the last in the statement. */
export const CACHE_BUSTER_SQL = '? IS NOT NULL'

export const valuesWithCacheBuster = ({ text, values }: Statement): Values =>
  (text.includes(CACHE_BUSTER_SQL) ? withCacheBuster(values) : values) as Values
