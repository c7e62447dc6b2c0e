// Keeps proxies from answering in place of the server. MaxScale, ProxySQL and Cloudflare Hyperdrive can answer a
// repeated SELECT from a cache unless a parameter has changed. None of them caches a CALL.

/** A condition that is always true and uses the last parameter, which is different in each call. */
export const IS_NEW_CALL = '? IS NOT NULL'
