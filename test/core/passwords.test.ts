// Passwords must not reach a log through messages, rejected arguments or the errors of database clients. The password
// in these tests is "tulip".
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

/** Everything that a logger could print for `value`, with `inspect` or as JSON. */
const toLogOutput = (value: unknown) => inspect(value, { depth: 10, showHidden: true }) + JSON.stringify(value)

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
  ['Server=db;Pwd=tulip;', 'Server=db;Pwd=***;'],
  ['db?passwd=tulip', 'db?passwd=***'],
  ['db?authToken=tulip', 'db?authToken=***'],
  ['{"passphrase":"tulip"}', '{"passphrase":"***"}'],
  ['{"password": "tulip"}', '{"password": "***"}'],
  [
    "ERR unknown command 'auth', with args beginning with: 'tulip' ",
    "ERR unknown command 'auth', with args beginning with: ***",
  ],
])('hidePasswords masks the password, and leaves its own output unchanged (case %#)', (text, masked) => {
  expect(hidePasswords(text)).toBe(masked)
  expect(hidePasswords(masked)).toBe(masked)
})

it.each([
  'cannot reach postgres://app@db:5432/shop: ask admin@example.com',
  '"cache://users:list" is held by me@host',
  'redis://[::1]:6379/0',
  '["password=",""]',
  'the URL ends with "password=". Set "user" too',
  'GET http://localhost:8080/users/@me failed',
  'write postgres://USER:PASSWORD@HOST/DATABASE, redis://user:password@host:6379/0 or nats://TOKEN@HOST',
])('hidePasswords does not change a string without a password: %s', (text) => {
  expect(hidePasswords(text)).toBe(text)
})

const storeFactories = { postgresStore, mysqlStore, redisStore, natsStore, etcdStore, quorumStore }

it.each(Object.entries(storeFactories))(
  '%s rejects a URL or an invalid configuration, and keeps the password out of the error',
  (_, createStore) => {
    // The URL is long enough to be truncated in the message, which would cut off the `@` that marks the password.
    const url = `https://app:tulip${'x'.repeat(100)}@db/shop`

    for (const argument of [
      url,
      [url],
      { url },
      { endpoints: [url] },
      { endpoints: ['http://db'], pasword: 'tulip' },
    ]) {
      let error: unknown
      try {
        createStore(argument as never)
      } catch (thrown) {
        error = thrown
      }

      expect(error).toBeInstanceOf(InvalidArgumentError)
      expect(toLogOutput(error)).not.toContain('tulip')
    }
  },
)

it('a rejected object is available as error.value, but is not logged', () => {
  const client = { password: 'tulip' }
  const error = new InvalidArgumentError('client', client, 'must be another')

  expect(error.value).toBe(client)
  expect(toLogOutput(error)).not.toContain('tulip')
})

/** Has passwords in a message, in properties and in nested errors, and a circular `cause`. */
function createDriverError(): Error {
  const authError = Object.assign(new Error('WRONGPASS'), { command: { name: 'auth', args: ['app', 'tulip'] } })
  const urlError = Object.assign(new TypeError('cannot parse redis://:tulip@db'), { input: 'redis://:tulip@db' })
  const error = new AggregateError([authError, urlError], 'all nodes failed')
  authError.cause = error
  return error
}

it("a StoreError keeps the driver's error object as its cause, but removes the passwords from it", () => {
  const cause = createDriverError()
  const error = new StoreError('cannot reach redis://:tulip@db', { outcome: 'none', cause })

  expect(error.cause).toBe(cause)
  expect(inspect(error, { depth: 10, showHidden: true })).not.toContain('tulip')
})

it("a driver's error in an event keeps its message, but not its passwords", () => {
  const events: unknown[] = []

  new EventDispatcher((event) => events.push(event)).emit({
    type: 'watch-failed',
    key: 'k',
    cause: createDriverError(),
  })

  expect(inspect(events, { depth: 10 })).toContain('WRONGPASS')
  expect(inspect(events, { depth: 10 })).not.toContain('tulip')
})

it('a StoreError keeps a cause whose message getter throws', () => {
  const cause = Object.defineProperty(new Error(), 'message', { get: () => JSON.parse('') })

  // `expect` gets a boolean, because printing the cause would call the getter.
  expect(new StoreError('failed', { outcome: 'none', cause }).cause === cause).toBe(true)
})
