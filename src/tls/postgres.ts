// Turns the TLS parameters of a URL into the `ssl` option of pg and postgres.js.
import type { ConnectionOptions } from 'node:tls'
import type { SqlTls } from './parameters.js'

/** `host` is undefined if the URL has several. */
export function toPostgresSsl({ mode, options }: SqlTls, host: string | undefined): false | ConnectionOptions {
  if (mode === 'disable') return false
  if (mode === 'verify-ca') return { ...options, checkServerIdentity: () => undefined }
  // If the host is an IP address, the drivers do not tell Node's TLS module which host they connect to. Node would then
  // compare the certificate with "localhost". Setting `host` here makes Node compare it with the IP address.
  return host === undefined ? { ...options } : { ...options, host }
}
