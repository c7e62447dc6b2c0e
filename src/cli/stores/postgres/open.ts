// `postgres:` and `postgresql:`: leases as rows of a database.
import { postgresStore } from '../../../stores/postgres/index.js'
import { usageError } from '../../exit.js'
import { type Open, owning } from '../scheme.js'
import { readSqlUrl } from '../sql-url.js'
import { type Advice, unreachable } from '../unreachable.js'
import { defined, schemeOf } from '../url.js'
import { openPostgres } from './client.js'
import { postgresRegisters } from './demo.js'
import { clockOfPostgres, doctorOfPostgres } from './doctor.js'

export const open: Open = async (url) => {
  const { config, query, retention, shown } = readSqlUrl(url, 'postgres', 5_432, ['schema', 'table', 'listen'])
  const { schema, table, listen = 'true' } = query
  if (!['true', 'false'].includes(listen))
    throw usageError(`the parameter listen of the ${schemeOf(url)}: URL must be true or false`)
  const names = defined({ schema, table })
  const pool = await openPostgres(config)
  const store = owning(
    postgresStore(pool.client, { ...names, ...retention, ...(listen === 'false' && { listen: false }) }),
    pool.end,
  )
  const isWithoutPassword = config.password === undefined && !process.env.PGPASSWORD
  return {
    store,
    shown,
    async ready() {
      await pool.query('select 1').catch((cause) => {
        throw unreachable(shown, cause, isWithoutPassword ? [WITHOUT_PASSWORD, ...ADVICE] : ADVICE)
      })
    },
    registers: ({ name }) => postgresRegisters(pool, name),
    doctor: () => doctorOfPostgres(pool, store, names),
    clock: () => clockOfPostgres(pool),
  }
}

const WITHOUT_PASSWORD: Advice = [
  /password (authentication failed|must be a string)/,
  'the server wants a password, and the URL has none: postgres://USER:PASSWORD@HOST/DATABASE',
  'instead',
]

const ADVICE: readonly Advice[] = [
  [/password authentication failed/, 'check the user name and the password in the URL'],
  [/role ".*" does not exist/, 'check the user name in the URL'],
  [/database ".*" does not exist/, 'check the name of the database at the end of the URL, or create it'],
  [
    /no pg_hba.conf entry.*no encryption/,
    'the server may want TLS: add ?sslmode=require; or a line for this user to its pg_hba.conf',
  ],
  [/no pg_hba.conf entry/, 'the server has to allow this user from here, in its pg_hba.conf'],
  [/does not support SSL/, 'leave out sslmode'],
  [/certificate|self-signed/i, 'name the file of its authority in NODE_EXTRA_CA_CERTS'],
]
