// Keeps proxies from answering in place of the primary. Cloudflare Hyperdrive answers a repeated SELECT from its cache
// unless a parameter has changed, and Pgpool-II sends a SELECT to a replica unless a comment precedes it.
import { newCall } from '../../shared/sql/cache-buster.js'
import type { Statement } from './client.js'

/** Precedes each SELECT. */
export const ON_PRIMARY = '/*NO LOAD BALANCE*/'

/**
 * A condition that is always true and uses the last parameter, which is different in each call. Postgres refuses
 * parameters that the text does not use. `place`: the number of that parameter.
 */
export const isNewCall = (place: number): string => `$${place}::text is not null`

/** Adds the parameter for `isNewCall`. */
export const asNewCall = ({ text, values }: Statement): Statement => ({ text, values: newCall(values) })
