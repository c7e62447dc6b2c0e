// `mysql:` and `mariadb:`: leases as rows of a database.
import { mysqlStore } from '../../../stores/mysql/index.js'
import { importClient } from '../../clients.js'
import { type Open, owning } from '../scheme.js'
import { type Advice, CONNECT_MS, reach } from '../unreachable.js'
import { mysqlRegisters } from './demo.js'
import { clockOfMysql, doctorOfMysql } from './doctor.js'
import { readMysqlUrl } from './url.js'

export const open: Open = async (url) => {
  const { config, isTlsOptional, options, shown } = readMysqlUrl(url)
  const { module } = await importClient('a mysql: URL', ['mysql2/promise'])
  const pool = module.createPool({ ...config, connectionLimit: 5, connectTimeout: CONNECT_MS })
  const store = owning(mysqlStore(pool, options), () => {
    void pool.end().catch(() => {})
  })
  const retryWithoutTls = (error: { code?: string }) => {
    if (!isTlsOptional || error.code !== 'HANDSHAKE_NO_SSL_SUPPORT') throw error
    // mysql2 does not implement `sslmode=prefer`, so this code falls back to a connection without TLS. The pool copies
    // `connectionConfig` for each new connection, so the change applies to all later connections.
    const { connectionConfig } = pool.pool.config as { connectionConfig: { ssl: unknown } }
    connectionConfig.ssl = false
    return pool.query('SELECT 1')
  }
  return {
    store,
    shown,
    ready: async () => reach(shown, pool.query('SELECT 1').catch(retryWithoutTls), ADVICE),
    registers: ({ name }) => mysqlRegisters(pool, name),
    doctor: () => doctorOfMysql(pool, store, options),
    clock: () => clockOfMysql(pool),
  }
}

const ADVICE: readonly Advice[] = [
  [/using password: NO/, 'the server wants a password, and the URL has none: mysql://USER:PASSWORD@HOST/DATABASE'],
  [/to database/, 'check the name of the database at the end of the URL, and the rights of this user'],
  [
    /using password: YES/,
    'check the user name and the password in the URL; a user who has to use TLS needs ?sslmode=require',
  ],
  [/Unknown database/, 'check the name of the database at the end of the URL, or create it'],
  [/insecure transport/, 'the server wants TLS: add ?sslmode=require'],
  [/does not support secure/, 'leave out sslmode'],
  [/does not match certificate/, 'name the host as its certificate does, or use ?ssl-mode=VERIFY_CA'],
  [/certificate|self-signed/i, 'name the file of its authority in ?ssl-ca=FILE or NODE_EXTRA_CA_CERTS'],
]
