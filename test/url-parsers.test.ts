// @module-tag soak/random
// The CLI parses store URLs itself, while the application passes the same URL to its driver. If the two disagreed about
// the server or the database, they would not share their locks. These tests compare them, and open no connection.
import fc from 'fast-check'
import { Redis } from 'ioredis'
import { createPool, type PoolOptions } from 'mysql2'
import pg from 'pg'
import { createClient, type RedisClientOptions } from 'redis'
import { describe, expect, it } from 'vitest'
import { parseMysqlUrl } from '../src/cli/stores/mysql/url.js'
import { parsePostgresUrl } from '../src/cli/stores/postgres/url.js'
import { parseRedisUrl } from '../src/cli/stores/redis/open.js'
import { fuzz, stringFromPieces } from './fuzz.js'

interface Destination {
  readonly host: unknown
  readonly port: unknown
  readonly database: unknown
  readonly user: unknown
  readonly password: unknown
}

// The CLI

function readWithCli(url: string): Destination {
  if (url.startsWith('postgres')) {
    const { hosts, login } = parsePostgresUrl(url).target
    return { ...hosts[0], database: login.database, user: login.user, password: login.password }
  }
  if (url.startsWith('mysql')) {
    const { host, port, database, user, password } = parseMysqlUrl(url).config
    return { host, port, database, user, password }
  }
  const { at, db, user, password } = parseRedisUrl(url).target
  const { host, port } = at.is === 'server' ? at.host : expect.unreachable()
  return { host, port, database: db, user, password }
}

// The drivers

function readWithPg(url: string): Destination {
  const { host, port, database, user, password } = new pg.Client({ connectionString: url })
  return { host, port, database, user, password }
}

function readWithMysql2(url: string): Destination {
  const pool = createPool(url)
  pool.end()
  // Private API of mysql2: config.connectionConfig, which has the parsed URL.
  const { host, port, database, user, password } = (pool.config as { connectionConfig: PoolOptions }).connectionConfig
  return { host, port, database, user, password }
}

function readWithIoredis(url: string): Destination {
  const { host, port, db, username, password } = new Redis(url, { lazyConnect: true }).options
  return { host, port, database: db, user: username || undefined, password: password || undefined }
}

/** Creating a client for each URL would take too long, so the tests call the parser that its constructor uses. */
const NodeRedisClient = createClient().constructor as unknown as { parseURL(url: string): RedisClientOptions }

function readWithNodeRedis(url: string): Destination {
  const { socket, database = 0, username, password } = NodeRedisClient.parseURL(url)
  const { host, port = 6_379 } = socket as { host?: string; port?: number }
  return { host, port, database, user: username, password }
}

// Pieces of URLs

const text = (...pieces: string[]) => stringFromPieces(...pieces).map((rest) => `a${rest}`)
const credential = text('B', '1', '-', '.', '+', '!', '$', '=', '%40', '%3A', '%2F', '%25', '%2B', '%20', '%C3%BC')
const login = fc.tuple(credential, credential).map(([user, password]) => `${user}:${password}@`)
const address = fc
  .tuple(
    fc.constantFrom('db', 'db-1.example.com', 'my_db', '10.0.0.7', '[::1]', '[2001:db8::7]'),
    fc.option(fc.integer({ min: 1, max: 65_535 })),
  )
  .map(([host, port]) => (port === null ? host : `${host}:${port}`))
const databasePath = text('B', '1', '-', '_', '.', '+', '%20', '%C3%BC').map((name) => `/${name}`)

const urls = (...parts: fc.Arbitrary<string>[]) => fc.tuple(...parts).map((pieces) => pieces.join(''))

const postgresUrls = urls(
  fc.constantFrom('postgres://', 'postgresql://'),
  login,
  address,
  databasePath,
  fc.constantFrom('', '?host=other', '?host=/run/postgresql', '?port=6432', '?user=other', '?password=x%2By'),
)
const mysqlUrls = urls(fc.constant('mysql://'), login, address, databasePath, fc.constantFrom('', '?charset=utf8mb4'))
const redisUrls = (...endings: string[]) =>
  urls(
    fc.constantFrom('redis://', 'rediss://'),
    fc.oneof(
      login,
      credential.map((password) => `:${password}@`),
      fc.constant(''),
    ),
    address,
    fc.constantFrom('', '/', '/0', '/3', '/15', ...endings),
  )

describe('store URLs', () => {
  it.each([
    ['pg', readWithPg, postgresUrls],
    ['mysql2', readWithMysql2, mysqlUrls],
    ['ioredis', readWithIoredis, redisUrls('?db=3', '/5?db=3')],
    ['node-redis', readWithNodeRedis, redisUrls('/5?db=3')],
  ])('the CLI reads the same host, port, database and login from a URL as %s', (_, readWithDriver, urls) => {
    fuzz(urls, (url) => expect(readWithCli(url)).toEqual(readWithDriver(url)))
  })

  // If one of these fails, a driver has changed, and the URL can join the pieces above.
  it.each([
    ['node-redis', 'redis://db?db=3', readWithNodeRedis, 'database', { cli: 3, driver: 0 }],
    ['pg', 'postgres://app@db/shop?password=a+b', readWithPg, 'password', { cli: 'a+b', driver: 'a b' }],
    ['pg', 'postgres://app@db/a%2Bb', readWithPg, 'database', { cli: 'a+b', driver: 'a%2Bb' }],
  ] as const)('the CLI and %s are known to read %s differently', (_, url, readWithDriver, field, expected) => {
    expect({ cli: readWithCli(url)[field], driver: readWithDriver(url)[field] }).toEqual(expected)
  })
})
