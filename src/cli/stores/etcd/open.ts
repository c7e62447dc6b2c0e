// Opens the store for an `etcd:` or `etcds:` (TLS) URL. The store talks to etcd's JSON gateway, so it needs no driver.
import { type EtcdStore, etcdStore } from '../../../stores/etcd/index.js'
import { usageError } from '../../exit.js'
import type { StoreOpener } from '../scheme.js'
import { type ErrorAdvice, unreachableError } from '../unreachable.js'
import { formatHosts, omitUndefined, parseServerUrl, readIntegerParameter } from '../url.js'
import { diagnoseEtcd } from './doctor.js'
import { queryMemberWithoutLogin, STATUS_PATH } from './member.js'

const DEFAULT_PORT = 2_379

export const open: StoreOpener = (url) => {
  const parsed = parseServerUrl(url, {
    example: `etcd://user:password@host:${DEFAULT_PORT},host:${DEFAULT_PORT}`,
    defaultPort: DEFAULT_PORT,
    manyHosts: true,
    parameters: ['prefix', 'endedRetentionMs'],
  })
  const { scheme, user, password, hosts, path, query } = parsed
  if (path.length > 0) throw usageError(`an ${scheme}: URL must not have a path: set the key prefix with ?prefix=…`)
  if ((user === undefined) !== (password === undefined)) {
    throw usageError(`an ${scheme}: URL must have both a user and a password, or neither`)
  }

  const protocol = scheme === 'etcds' ? 'https' : 'http'
  const endpoints = hosts.map((host) => `${protocol}://${formatHosts([host])}`)
  const connection = { endpoints, ...omitUndefined({ user, password }) }
  const endedRetentionMs = readIntegerParameter(parsed, 'endedRetentionMs')
  const store = etcdStore({ ...connection, ...omitUndefined({ prefix: query.prefix, endedRetentionMs }) })
  const displayUrl = `${scheme}://${formatHosts(hosts)}`
  return {
    store,
    shown: displayUrl,
    ready: () => checkReachable(endpoints, store, displayUrl),
    doctor: () => diagnoseEtcd(connection, query.prefix),
  }
}

const ADVICE: readonly ErrorAdvice[] = [
  [
    /user name is empty/,
    'the server requires a user and a password: add them to the URL, as in etcd://USER:PASSWORD@HOST',
    'instead',
  ],
  [/authentication failed/, 'check the user name and password in the URL', 'instead'],
  [
    /authentication is not enabled/,
    'authentication is not enabled on this server: remove USER:PASSWORD@ from the URL',
    'instead',
  ],
  [
    /ECONNRESET|wrong version number|Parse Error|socket/i,
    'use etcds:// if the server has TLS, and etcd:// if it does not',
  ],
  [/certificate|self-signed/i, 'pass the CA certificate with NODE_EXTRA_CA_CERTS'],
]

async function checkReachable(endpoints: readonly string[], store: EtcdStore, displayUrl: string): Promise<void> {
  try {
    await Promise.any(endpoints.map((endpoint) => queryMemberWithoutLogin(endpoint, STATUS_PATH)))
    await store.serverId()
  } catch (error) {
    throw unreachableError(displayUrl, error instanceof AggregateError ? error.errors[0] : error, ADVICE)
  }
}
