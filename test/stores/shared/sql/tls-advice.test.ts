// When a connection fails because of TLS, the error of an SQL store must say how to fix it. Both servers have a
// certificate from an authority that the clients do not trust.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { createPool } from 'mysql2/promise'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import type { LeaseStore } from '../../../../src/index.js'
import { mysqlStore } from '../../../../src/stores/mysql/index.js'
import { postgresStore } from '../../../../src/stores/postgres/index.js'
import { connectionAdvice } from '../../../../src/stores/shared/sql/failure.js'
import { CertificateAuthority } from '../../../servers/certificates.js'
import { createServerFolder, removeFolder, serverUser } from '../../../servers/folders.js'
import { MysqlServer } from '../../../servers/mysql.js'
import { PostgresServer } from '../../../servers/postgres.js'
import { clientKinds } from '../../postgres/clients.js'
import { captureError, makeAcquireRequest } from '../../postgres/harness.js'

const UNTRUSTED_CERTIFICATE_ERROR = {
  outcome: 'none',
  permanent: false,
  message: expect.stringContaining('NODE_EXTRA_CA_CERTS'),
}

let authority: CertificateAuthority
let folder: string
let postgres: PostgresServer
let mysql: MysqlServer

beforeAll(async () => {
  authority = new CertificateAuthority()
  folder = createServerFolder('tls', serverUser())
  const { cert, key } = authority.issueInto(folder)

  // Postgres accepts the role `app` only over TLS (`hostssl`).
  const hbaFile = join(folder, 'pg_hba.conf')
  writeFileSync(hbaFile, 'local all all trust\nhost all postgres all trust\nhostssl all app all trust\n')
  const settings = ['ssl = on', `ssl_cert_file = '${cert}'`, `ssl_key_file = '${key}'`, `hba_file = '${hbaFile}'`]
  postgres = await PostgresServer.start({ settings })

  // MySQL rejects every connection without TLS, once `require_secure_transport` is on.
  mysql = await MysqlServer.start({ args: [`--ssl-cert=${cert}`, `--ssl-key=${key}`] })
  const pool = mysql.pool()
  await pool.query('SET GLOBAL require_secure_transport = ON').finally(() => pool.end())
})

afterAll(async () => {
  await Promise.all([postgres?.stop(), mysql?.stop()])
  authority.remove()
  removeFolder(folder)
})

const captureAcquireError = (store: LeaseStore) =>
  captureError(store.acquire(makeAcquireRequest('report', 'a'), { timeoutMs: 60_000 })).finally(() => store.close())

describe.each(clientKinds)('Postgres through $name', ({ open }) => {
  function captureErrorForUrl(url: string) {
    const { client, close } = open(url)
    onTestFinished(async () => void (await close()))
    return captureAcquireError(postgresStore(client))
  }

  it('a certificate from an unknown authority causes a temporary error that says how to trust it', async () => {
    expect(await captureErrorForUrl(`${postgres.url}?sslmode=verify-full`)).toMatchObject(UNTRUSTED_CERTIFICATE_ERROR)
  })

  it('connecting without TLS as a role that requires it causes an error that mentions TLS', async () => {
    const appUrl = postgres.url.replace('postgres@', 'app@')

    expect(String(await captureErrorForUrl(`${appUrl}?sslmode=disable`))).toContain('require TLS')
  })
})

describe('MySQL', () => {
  function captureErrorForOptions(options: object) {
    const pool = createPool({ host: '127.0.0.1', port: mysql.port, user: 'root', database: 'test', ...options })
    onTestFinished(() => pool.end())
    return captureAcquireError(mysqlStore(pool))
  }

  it('a certificate from an unknown authority causes a temporary error that says how to trust it', async () => {
    expect(await captureErrorForOptions({ ssl: {} })).toMatchObject(UNTRUSTED_CERTIFICATE_ERROR)
  })

  it('connecting without TLS under require_secure_transport causes an error that mentions TLS', async () => {
    expect(String(await captureErrorForOptions({}))).toContain('requires TLS')
  })
})

it.each([
  ['self-signed certificate', 'NODE_EXTRA_CA_CERTS'],
  ['certificate has expired', 'NODE_EXTRA_CA_CERTS'],
  ['unable to verify the first certificate; if the root CA is installed locally, try', 'NODE_EXTRA_CA_CERTS'],
  ["Hostname/IP does not match certificate's altnames", 'NODE_EXTRA_CA_CERTS'],
  ['Connections using insecure transport are prohibited while --require_secure_transport=ON.', 'requires TLS'],
  // A host name that contains "certificate" is not a TLS problem.
  ['getaddrinfo ENOTFOUND certificates-db', 'the address is correct'],
  ['getaddrinfo ENOTFOUND db-certificate', 'the address is correct'],
])('the advice for "%s" mentions %s', (message, advice) => {
  expect(connectionAdvice(message)).toContain(advice)
})
