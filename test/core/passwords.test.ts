// Passwords in text, in refused arguments, and in the errors of clients.
import { inspect } from 'node:util'
import { expect, it } from 'vitest'
import { EventDispatcher } from '../../src/core/events.js'
import { hidePasswords } from '../../src/core/passwords.js'
import { InvalidArgumentError, StoreError } from '../../src/index.js'
import { etcdStore } from '../../src/stores/etcd/index.js'
import { mysqlStore } from '../../src/stores/mysql/index.js'
import { natsStore } from '../../src/stores/nats/index.js'
import { postgresStore } from '../../src/stores/postgres/index.js'
import { quorumStore } from '../../src/stores/quorum/index.js'
import { redisStore } from '../../src/stores/redis/index.js'

const logged = (value: unknown) => inspect(value, { depth: 10, showHidden: true }) + JSON.stringify(value)

it.each([
  ['postgres://app:tulip@db/shop', 'postgres://app:***@db/shop'],
  ['postgres://app@azure:tulip@db/shop', 'postgres://app@azure:***@db/shop'],
  ['"redis://:tu@l/i:p#@db:1" failed', '"redis://:***@db:1" failed'],
  ['mysql://app:red tulip@db', 'mysql://app:***@db'],
  ['mysql://app:1234/tulip@db', 'mysql://app:***@db'],
  [`mysql://app:${'tulip'.repeat(500)}@db`, 'mysql://app:***@db'],
  ['nats://tulip@db', 'nats://***@db'],
  ['redis+sentinel://db/x?sentinelPassword=tulip&db=1', 'redis+sentinel://db/x?sentinelPassword=***&db=1'],
  ["host=db password='red tulip' user=app", 'host=db password=*** user=app'],
  ['Command failed: PGPASSWORD="red tulip" pg_dump', 'Command failed: PGPASSWORD="***" pg_dump'],
  ['MYSQL_PWD="tu\\"lip" mysqldump --password="tulip"', 'MYSQL_PWD="***" mysqldump --password="***"'],
  ['{"db":{"dsn":"password="},"password":"tulip"}', '{"db":{"dsn":"password="},"password":"***"}'],
  ['{"password": "tulip"}', '{"password": "***"}'],
  [
    "ERR unknown command 'auth', with args beginning with: 'tulip' ",
    "ERR unknown command 'auth', with args beginning with: ***",
  ],
])('the password in a text is hidden (%#)', (text, hidden) => {
  expect(hidePasswords(text)).toBe(hidden)
  expect(hidePasswords(hidden)).toBe(hidden)
})

it.each([
  'cannot reach postgres://app@db:5432/shop: ask admin@example.com',
  '"cache://users:list" is held by me@host',
  'redis://[::1]:6379/0',
  '["password=",""]',
  'the URL ends with "password=". Set "user" too',
  'GET http://localhost:8080/users/@me failed',
  'write postgres://USER:PASSWORD@HOST/DATABASE, redis://user:password@host:6379/0 or nats://TOKEN@HOST',
])('text without a password stays as it is: %s', (text) => {
  expect(hidePasswords(text)).toBe(text)
})

const factories = { postgresStore, mysqlStore, redisStore, natsStore, etcdStore, quorumStore }

it.each(Object.entries(factories))('%s refuses a URL or a configuration without its password', (_, factory) => {
  const url = `https://app:tulip${'x'.repeat(100)}@db/shop`
  for (const wrong of [url, [url], { url }, { endpoints: [url] }, { endpoints: ['http://db'], pasword: 'tulip' }]) {
    let error: unknown
    try {
      factory(wrong as never)
    } catch (thrown) {
      error = thrown
    }
    expect(error).toBeInstanceOf(InvalidArgumentError)
    expect(logged(error)).not.toContain('tulip')
  }
})

it('a refused object is available as error.value, but is not logged', () => {
  const client = { password: 'tulip' }
  const error = new InvalidArgumentError('client', client, 'must be another')
  expect(error.value).toBe(client)
  expect(logged(error)).not.toContain('tulip')
})

function errorOfClient(): Error {
  const login = Object.assign(new Error('WRONGPASS'), { command: { name: 'auth', args: ['app', 'tulip'] } })
  const badUrl = Object.assign(new TypeError('cannot parse redis://:tulip@db'), { input: 'redis://:tulip@db' })
  const error = new AggregateError([login, badUrl], 'all nodes failed')
  login.cause = error
  return error
}

it("a client's error keeps its identity as a cause, and loses its passwords", () => {
  const cause = errorOfClient()
  const error = new StoreError('cannot reach redis://:tulip@db', { outcome: 'none', cause })
  expect(error.cause).toBe(cause)
  expect(inspect(error, { depth: 10, showHidden: true })).not.toContain('tulip')
})

it("a client's error in an event has no passwords", () => {
  const seen: unknown[] = []
  new EventDispatcher((event) => seen.push(event)).emit({ type: 'watch-failed', key: 'k', cause: errorOfClient() })
  expect(inspect(seen, { depth: 10 })).toContain('WRONGPASS')
  expect(inspect(seen, { depth: 10 })).not.toContain('tulip')
})

it('a cause with a getter that throws is kept', () => {
  const cause = Object.defineProperty(new Error(), 'message', { get: () => JSON.parse('') })
  expect(new StoreError('failed', { outcome: 'none', cause }).cause === cause).toBe(true)
})
