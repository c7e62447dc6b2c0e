// Opens the store for a `postgres:` or `postgresql:` URL.
import { checkSearchPath } from '../../../stores/postgres/driver/search-path.js'
import { postgresStore } from '../../../stores/postgres/index.js'
import { type StoreOpener, withCleanupOnClose } from '../scheme.js'
import { awaitFirstConnection, CONNECT_TIMEOUT_MS, type ErrorAdvice, timeoutAdvice } from '../unreachable.js'
import { omitUndefined } from '../url.js'
import { openPostgres } from './client.js'
import { postgresRegisters } from './demo.js'
import { diagnosePostgres, measurePostgresClock } from './doctor.js'
import { parsePostgresUrl } from './url.js'

export const open: StoreOpener = async (url) => {
  const { target, options, shown, searchPath } = parsePostgresUrl(url)
  const names = omitUndefined({ schema: options.schema, table: options.table })
  const pool = await openPostgres(target)
  const store = withCleanupOnClose(postgresStore(pool.client, options), pool.end)

  const isWithoutPassword = target.login.password === undefined && !process.env.PGPASSWORD
  const advice = [
    ...(isWithoutPassword ? [WITHOUT_PASSWORD] : []),
    ...ADVICE,
    timeoutAdvice(target.connectMs ?? CONNECT_TIMEOUT_MS),
  ]
  const connect = async () => awaitFirstConnection(shown, pool.ready(), advice)

  return {
    store,
    shown,
    async ready() {
      // The store checks the server's `search_path` itself, but the CLI does not pass the URL's on to the server.
      if (options.schema === undefined) checkSearchPath(searchPath)
      await connect()
    },
    registers: ({ name }) => postgresRegisters(pool, name),
    // `doctor` reports the URL's `search_path` as a finding, so it connects without `ready`.
    doctorWhenDown: true,
    doctor: () => connect().then(() => diagnosePostgres(pool, store, names, searchPath)),
    clock: () => measurePostgresClock(pool),
  }
}

const WITHOUT_PASSWORD: ErrorAdvice = [
  /password (authentication failed|must be a string)/,
  'the server requires a password: add it to the URL, as in postgres://USER:PASSWORD@HOST/DATABASE',
  'instead',
]

const ADVICE: readonly ErrorAdvice[] = [
  [/password authentication failed/, 'check the user name and password in the URL'],
  [/role ".{1,63}" does not exist/, 'check the user name in the URL'],
  [/database ".{1,63}" does not exist/, 'check the database name at the end of the URL, or create the database'],
  [
    /no pg_hba.conf entry.{1,400}no encryption/,
    'the server may require TLS: add ?sslmode=require to the URL, or add an entry for this user to pg_hba.conf',
  ],
  [/no pg_hba.conf entry/, 'add an entry for this user and host to pg_hba.conf'],
  [/does not support SSL/, 'enable TLS on the server, or remove sslmode from the URL'],
  [/certificate|self-signed/i, 'pass the CA certificate with ?sslrootcert=FILE or NODE_EXTRA_CA_CERTS'],
]
