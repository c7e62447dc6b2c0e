// Reads the TLS parameters of Postgres and MySQL URLs, as libpq, pg, the `mysql` command and Prisma write them.
import { omitUndefined, parameterError, readFileParameter, type ServerUrl, type UrlQuery } from './url.js'

/**
 * libpq's modes. `prefer` and `require` do not check the certificate. `verify-ca` checks the certificate's issuer, and
 * `verify-full` also checks that it names the host.
 */
export type SslMode = 'disable' | 'prefer' | 'require' | 'verify-ca' | 'verify-full'

export interface SqlTls {
  readonly mode: SslMode
  /** Options of `tls.connect`. */
  readonly options: {
    readonly rejectUnauthorized: boolean
    readonly ca?: Buffer
    readonly cert?: Buffer
    readonly key?: Buffer
    readonly passphrase?: string
  }
}

const MODE_SPELLINGS: Record<SslMode, readonly string[]> = {
  disable: ['disable', 'disabled', 'false', '0'],
  prefer: ['prefer', 'preferred', 'allow'],
  require: ['require', 'required', 'no-verify', 'accept_invalid_certs'],
  'verify-ca': ['verify-ca', 'verify_ca'],
  'verify-full': ['verify-full', 'verify_identity', 'strict', 'true', '1'],
}

/** The parameters that set the mode. If a URL has several, the earliest in this list wins. */
export const MODE_PARAMETERS = ['sslmode', 'ssl-mode', 'ssl_mode', 'sslMode', 'sslaccept', 'ssl']
const CA_PARAMETERS = ['sslrootcert', 'ssl-ca', 'ssl_ca', 'sslca']
const CERT_PARAMETERS = ['sslcert', 'ssl-cert', 'ssl_cert']
const KEY_PARAMETERS = ['sslkey', 'ssl-key', 'ssl_key']

export const TLS_PARAMETERS: readonly string[] = [
  ...MODE_PARAMETERS,
  ...CA_PARAMETERS,
  ...CERT_PARAMETERS,
  ...KEY_PARAMETERS,
  'sslpassword',
]

/** Returns undefined if the URL says nothing about TLS. */
export function readSqlTls(url: UrlQuery): SqlTls | undefined {
  const { query } = url
  const readFirstFile = (names: readonly string[]): Buffer | undefined => {
    const name = names.find((candidate) => candidate in query && query[candidate] !== 'system')
    return name === undefined ? undefined : readFileParameter(url, name)
  }

  const urlMode = parseMode(url)
  if (urlMode === 'disable') return { mode: urlMode, options: { rejectUnauthorized: false } }

  const [ca, cert, key] = [readFirstFile(CA_PARAMETERS), readFirstFile(CERT_PARAMETERS), readFirstFile(KEY_PARAMETERS)]
  // `sslcert` usually names a client certificate, which needs a private key. But Prisma uses `sslcert` for the CA
  // certificate. So if the URL names no private key, `sslcert` is read as the CA certificate.
  const files = key === undefined ? { ca: ca ?? cert } : { ca, cert, key }
  const hasCertificates = files.ca !== undefined || key !== undefined || query.sslrootcert !== undefined
  if (urlMode === undefined && !hasCertificates) return undefined

  const mode = chooseMode(query, urlMode, ca)
  const rejectUnauthorized = mode.startsWith('verify')
  return { mode, options: { rejectUnauthorized, ...omitUndefined({ ...files, passphrase: query.sslpassword }) } }
}

function chooseMode(query: ServerUrl['query'], urlMode: SslMode | undefined, ca: Buffer | undefined): SslMode {
  if (query.sslaccept === 'strict' || query.sslrootcert === 'system') return 'verify-full'
  // As in libpq, `require` checks the server's certificate if a CA certificate is given. (pg always checks it.)
  if (query.sslmode === 'require' && ca !== undefined) return 'verify-ca'
  return urlMode ?? 'verify-full'
}

const findModeParameter = (query: ServerUrl['query']): string | undefined =>
  MODE_PARAMETERS.find((candidate) => candidate in query)

/** The URL's own spelling of the mode, in lower case. Empty if the URL sets no mode. */
export const sslModeAsWritten = (query: ServerUrl['query']): string =>
  query[findModeParameter(query) ?? '']?.toLowerCase() ?? ''

function parseMode({ scheme, query }: UrlQuery): SslMode | undefined {
  const name = findModeParameter(query)
  if (name === undefined) return undefined
  const modes = Object.keys(MODE_SPELLINGS) as SslMode[]
  const mode = modes.find((candidate) => MODE_SPELLINGS[candidate].includes(sslModeAsWritten(query)))
  if (mode === undefined) throw parameterError(scheme, name, `must be one of ${modes.join(', ')}`)
  return mode
}
