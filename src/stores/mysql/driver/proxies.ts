// Keeps proxies from answering in place of the server. MaxScale, ProxySQL and Cloudflare Hyperdrive can answer a
// repeated SELECT from a cache unless a parameter has changed. None of them caches a CALL.
import { withCacheBuster } from '../../shared/sql/cache-buster.js'
import type { Statement } from '../../shared/sql/driver.js'
import type { Values } from './client.js'

/** A condition that is always true. It takes the last parameter, which is different in each call. */
export const IS_NEW_CALL = '? IS NOT NULL'

/** Returns the values of a statement, with the value for `IS_NEW_CALL` if the text has that condition. */
export const withProxyValue = ({ text, values }: Statement): Values =>
  (text.includes(IS_NEW_CALL) ? withCacheBuster(values) : values) as Values
