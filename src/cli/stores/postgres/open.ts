// `postgres:` and `postgresql:`: leases as rows of a database.
import { postgresStore } from '../../../stores/postgres/index.js'
import { type Open, owning } from '../scheme.js'
import { type Advice, CONNECT_MS, noAnswerWithin, reach } from '../unreachable.js'
import { defined } from '../url.js'
import { openPostgres } from './client.js'
import { postgresRegisters } from './demo.js'
import { clockOfPostgres, doctorOfPostgres } from './doctor.js'
import { readPostgresUrl } from './url.js'

export const open: Open = async (url) => {
  const { target, options, shown } = readPostgresUrl(url)
  const names = defined({ schema: options.schema, table: options.table })
  const pool = await openPostgres(target)
  const store = owning(postgresStore(pool.client, options), pool.end)
  const isWithoutPassword = target.login.password === undefined && !process.env.PGPASSWORD
  const advice = [
    ...(isWithoutPassword ? [WITHOUT_PASSWORD] : []),
    ...ADVICE,
    noAnswerWithin(target.connectMs ?? CONNECT_MS),
  ]
  return {
    store,
    shown,
    ready: async () => reach(shown, pool.ready(), advice),
    registers: ({ name }) => postgresRegisters(pool, name),
    doctor: () => doctorOfPostgres(pool, store, names),
    clock: () => clockOfPostgres(pool),
  }
}

const WITHOUT_PASSWORD: Advice = [
  /password (authentication failed|must be a string)/,
  'the server requires a password: add it to the URL, as in postgres://USER:PASSWORD@HOST/DATABASE',
  'instead',
]

const ADVICE: readonly Advice[] = [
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
