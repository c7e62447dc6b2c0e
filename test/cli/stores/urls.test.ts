// How the CLI parses Redis and quorum URLs, its errors for invalid ones, which never contain a password, and its
// handling of other drivers' parameters.
import { describe, expect, it } from 'vitest'
import { CliError } from '../../../src/cli/exit.js'
import { openStoreUrl } from '../../../src/cli/stores/index.js'
import { parseMysqlUrl } from '../../../src/cli/stores/mysql/url.js'
import { parsePostgresUrl } from '../../../src/cli/stores/postgres/url.js'
import { parseQuorumUrl } from '../../../src/cli/stores/quorum/open.js'
import { parseRedisUrl } from '../../../src/cli/stores/redis/open.js'
import { createWorkspace } from '../harness.js'

const singleServer = (host: string, port = 6_379) => ({ is: 'server', host: { host, port } })

describe('a Redis URL', () => {
  it.each<[string, object, string]>([
    [
      'redis://h',
      { db: 0, user: undefined, password: undefined, tls: undefined, at: singleServer('h') },
      'redis://h:6379/0',
    ],
    ['REDIS://h:1/', { db: 0, at: singleServer('h', 1) }, 'redis://h:1/0'],
    ['redis://h/7', { db: 7, at: singleServer('h') }, 'redis://h:6379/7'],
    ['redis://u:p@h', { user: 'u', password: 'p' }, 'redis://h:6379/0'],
    ['redis://default:@h', { user: undefined, password: undefined }, 'redis://h:6379/0'],
    ['redis://default@h', { user: undefined, password: undefined }, 'redis://h:6379/0'],
    ['rediss+cluster://default:@h', { user: undefined, password: undefined }, 'rediss+cluster://h:6379'],
    ['redis://default:@h?password=p', { user: 'default', password: 'p' }, 'redis://h:6379/0'],
    ['redis://:p@h', { user: undefined, password: 'p' }, 'redis://h:6379/0'],
    ['redis://u%3A%40:p%2F%3F%23%25%40%2C%C3%BC@h', { user: 'u:@', password: 'p/?#%@,ü' }, 'redis://h:6379/0'],
    ['redis://u:a:b@c@h', { user: 'u', password: 'a:b@c' }, 'redis://h:6379/0'],
    ['redis://[::1]:70', { at: singleServer('::1', 70) }, 'redis://[::1]:70/0'],
    [
      'redis://?socket=/run/r%20s.sock',
      { at: { is: 'socket', path: '/run/r s.sock' } },
      'redis:///0?socket=/run/r s.sock',
    ],
    ['redis://:p@/2?socket=/s', { db: 2, password: 'p', at: { is: 'socket', path: '/s' } }, 'redis:///2?socket=/s'],
    ['rediss://h', { tls: {}, at: singleServer('h') }, 'rediss://h:6379/0'],
    [
      'redis+sentinel://u:p@a,b:2/main/3?sentinelPassword=s%26',
      {
        db: 3,
        user: 'u',
        password: 'p',
        at: {
          is: 'sentinel',
          hosts: [
            { host: 'a', port: 26_379 },
            { host: 'b', port: 2 },
          ],
          name: 'main',
          user: undefined,
          password: 's&',
        },
      },
      'redis+sentinel://a:26379,b:2/main/3',
    ],
    ['rediss+sentinel://a/x', { tls: {}, db: 0 }, 'rediss+sentinel://a:26379/x/0'],
    [
      'redis+cluster://a,b:2/',
      {
        at: {
          is: 'cluster',
          hosts: [
            { host: 'a', port: 6_379 },
            { host: 'b', port: 2 },
          ],
        },
      },
      'redis+cluster://a:6379,b:2',
    ],
  ])('%s is parsed into a connection target, and displayed without credentials', (url, target, displayUrl) => {
    const parsed = parseRedisUrl(url)

    expect(parsed.target).toMatchObject(target)
    expect(parsed.shown).toBe(displayUrl)
  })

  it("sets the store's options from its query, in which + is not a space", () => {
    const { options } = parseRedisUrl(
      'redis://h?prefix=%7Bjobs%7D%3A&replicas=1&replicasTimeoutMs=50&retentionMs=0&endedRetentionMs=9',
    )

    expect(options).toEqual({
      prefix: '{jobs}:',
      replicas: 1,
      replicasTimeoutMs: 50,
      retentionMs: 0,
      endedRetentionMs: 9,
    })
    expect(parseRedisUrl('redis+cluster://h?prefix=a+b').options).toEqual({ prefix: 'a+b' })
  })
})

it.each([
  ['rediss://db.example', 'db.example'],
  ['rediss://db.example.', 'db.example'],
  ['redis://db.example?tls=true', 'db.example'],
  ['rediss://db.example?ssl_cert_reqs=none', 'db.example'],
  ['rediss://db.example?ssl_check_hostname=False', undefined],
  ['rediss://127.0.0.1', undefined],
  ['rediss://[::1]', undefined],
  ['rediss+sentinel://db.example/main', undefined],
  ['rediss+cluster://db.example', undefined],
])('for %s, the TLS server name (SNI) is %s', (url, serverName) => {
  expect(parseRedisUrl(url).target.tls?.servername).toBe(serverName)
})

describe('a quorum URL', () => {
  it.each([
    ['quorum:redis://a,redis://b', ['redis://a', 'redis://b'], {}],
    [
      'quorum:redis+sentinel://a%2Cb/x,waitAfterLossMs=30000,sqlite:/y%2cz,nodeTimeoutMs=5',
      ['redis+sentinel://a,b/x', 'sqlite:/y,z'],
      { waitAfterLossMs: 30_000, nodeTimeoutMs: 5 },
    ],
    ['quorum:redis://:p%252C@a?prefix=x', ['redis://:p%252C@a?prefix=x'], {}],
  ])('%s is split into the URLs of its nodes and its options', (url, urls, options) => {
    expect(parseQuorumUrl(url)).toEqual({ urls, options })
  })
})

describe('an invalid store URL', () => {
  it.each<[string, RegExp]>([
    ['redis:secret', /^"\/\/" is missing after redis:; a redis: URL looks like redis:\/\//],
    ['redis://', /^the host is missing/],
    ['redis://:secret@', /^the host is missing/],
    ['redis://u:secret@h:x', /^the port of the host must be a number from 1 to 65535 .*%2F/],
    ['redis://u:secret@h:0', /^the port of the host/],
    ['redis://u:secret@h:65536', /^the port of the host/],
    ['redis://u:secret/hidden@h', /has an "@" after the first "\/" or "\?": .* write .* as %2F, %3F and %40/],
    ['redis://u:secret?hidden@h', /has an "@" after/],
    ['redis://u:secret#hidden@h', /must not contain "#": in a password or name, write it as %23/],
    [
      'redis://u:sec%zzret@h',
      /^the password in the redis: URL has an invalid percent-encoding: write a literal "%" as %25/,
    ],
    ['redis://u%:secret@h', /^the user name in the redis: URL has an invalid percent-encoding: write a literal "%"/],
    ['redis://u:secret%00@h', /^the password in the redis: URL must not contain a NUL/],
    ['redis://secret@h', /has a user name but no password: write user:password@, or :password@ alone/],
    ['redis://u:secret@a b', /^the host is not a valid host name or IP address/],
    ['redis://u:secret@::1', /^the host is not a valid host name or IP address: put IPv6 addresses in brackets/],
    ['redis://u:secret@a,b', /^only one host is allowed/],
    ['redis://u:secret@h/x', /must be a database number, such as \/0$/],
    ['redis://u:secret@h/-1', /must be a database number/],
    ['redis://u:secret@h/1/2', /must be a database number/],
    ['redis://u:secret@h?prefx=x', /^a redis: URL has no parameter "prefx"; it takes prefix, /],
    ['redis://u:secret@h?prefix', /^the parameter prefix of the redis: URL has no value/],
    ['redis://u:secret@h?prefix=', /^the parameter prefix of the redis: URL must be 1 to 128 bytes/],
    [`redis://u:secret@h?prefix=${'ü'.repeat(65)}`, /must be 1 to 128 bytes/],
    ['redis://u:secret@h?prefix=a&prefix=b', /^the parameter prefix of the redis: URL is given twice/],
    [
      'redis://u:secret@h?prefix=%zz',
      /^the parameter prefix of the redis: URL has an invalid percent-encoding: write a literal "%"/,
    ],
    ['redis://u:secret@h?replicas=-1', /^the parameter replicas of the redis: URL must be a whole number, 0 or more/],
    ['redis://u:secret@h?replicas=1.5', /^the parameter replicas/],
    ['redis://u:secret@h?replicasTimeoutMs=0', /must be a whole number, 1 or more/],
    ['redis://u:secret@h?family=5', /^the parameter family of the redis: URL must be 4, 6, or 0 for both/],
    ['redis://u:secret@h?tls=yes', /^the parameters tls and ssl of the redis: URL must be true or false/],
    ['redis+cluster://u:secret@', /^the host is missing/],
    ['redis://u:secret@h?ca=/x', /has no parameter "ca"/],
    ['redis://u:secret@h?socket=/x', /cannot have both a host and a socket/],
    ['redis://:secret@?socket=x', /^the parameter socket of the redis: URL must be an absolute path/],
    ['rediss://:secret@?socket=/x', /does not use TLS/],
    [
      'rediss://u:secret@h?ca=/no/such/file',
      /^the parameter ca of the rediss: URL must be the path of a readable file \(ENOENT\)/,
    ],
    ['rediss://u:secret@h?cert=/x', /^the parameters cert and key of the rediss: URL must be set together/],
    ['redis+sentinel://u:secret@h', /^the name of the primary is missing after the sentinel hosts/],
    ['redis+sentinel://u:secret@a,/x', /^host 2 in the list is missing/],
    ['redis+sentinel://u:secret@a,b:x/x', /^the port of host 2 in the list must be a number/],
    ['redis+sentinel://u:secret@h/x/y', /must be a database number/],
    ['redis+sentinel://u:secret@h/x?sentinelUser=u', /also needs sentinelPassword/],
    ['redis+cluster://u:secret@a/1', /^a Cluster has only database 0/],
    ['redis+cluster://u:secret@a?socket=/x', /has no parameter "socket"/],
    ['redis+other://u:secret@a', /^unknown store scheme redis\+other:/],
    ['quorum:', /is not a store URL: use the form quorum:redis:\/\/a,redis:\/\/b/],
    ['quorum:waitAfterLossMs=5', /^a quorum: URL must list the URLs of its nodes/],
    [
      'quorum:redis://:secret@a,b',
      /^node 1 of the quorum: URL .* is not a store URL: .* write a comma inside a node's URL as %2C/,
    ],
    ['quorum:redis://:x,secret=y@a', /^node 1 of the quorum: URL .* as %2C/],
    ['quorum:redis://:x,secret=y,z@a', /^node 1 of the quorum: URL .* as %2C/],
    ['quorum:redis://a?password=x,secret=y', /^node 1 of the quorum: URL .* as %2C/],
    ['quorum:nodeTimeoutMs=0,redis://:secret@a', /^the option nodeTimeoutMs/],
    ['quorum:redis://:secret@a,redis://:secret@a', /^node 1 of the quorum: URL is the same as node 0/],
    ['quorum:redis://:secret@a,quorum:redis://b', /^node 1 of the quorum: URL is a quorum itself/],
    ['quorum:redis://:secret@a,redis://b:x', /^node 1 of the quorum: the port of the host/],
    [
      'quorum:redis://:secret@a,nodeTimeout=5',
      /^a quorum: URL has no option "nodeTimeout"; it takes nodeTimeoutMs and waitAfterLossMs/,
    ],
    ['quorum:redis://:secret@a,nodeTimeoutMs=0', /^the option nodeTimeoutMs of the quorum: URL must be a whole number/],
    ['quorum:redis://:secret@a,waitAfterLossMs=5s', /^the option waitAfterLossMs/],
    ['quorum:redis://:secret@a,nodeTimeoutMs=5,nodeTimeoutMs=6', /is given twice/],
    ['quorum:sqlite:FOLDER/a.db,sqlite:FOLDER/b.db,waitAfterLossMs=5', /^in the quorum: URL, .*keptForMs/],
  ])('%s is rejected with exit code 64, and the error names the mistake but not the password', async (url, message) => {
    const error = await openStoreUrl(url.replaceAll('FOLDER', createWorkspace().folder)).then(
      ({ store }) => store.close(),
      (thrown: unknown) => thrown,
    )

    expect(error).toBeInstanceOf(CliError)
    expect(error).toMatchObject({ exitCode: 64, message: expect.stringMatching(message) })
    expect((error as Error).message).not.toMatch(/secret|sec%|hidden/)
  })
})

it.each<[string, (url: string) => unknown, string]>([
  ['postgres://me:secret@db/postgres?database=shop', parsePostgresUrl, 'database'],
  ['postgres://db?database=shop', parsePostgresUrl, 'database'],
  ['mysql://db/shop?host=other', parseMysqlUrl, 'host'],
  ['mysql://db/shop?port=3307', parseMysqlUrl, 'port'],
  ['redis://db?port=6380', parseRedisUrl, 'port'],
  ['redis://?host=db', parseRedisUrl, 'host'],
])('%s is refused, because a driver could follow it to other locks', (url, parse, name) => {
  expect(() => parse(url)).toThrow(`has the parameter ${name}, which some drivers follow`)
})

it('a parameter that repeats the address or the database is accepted', () => {
  expect(parsePostgresUrl('postgres://db/shop?database=shop').target.login.database).toBe('shop')
  expect(parseMysqlUrl('mysql://db/shop?host=db&port=3306').config.host).toBe('db')
  expect(parseRedisUrl('redis://db:6380?port=6380').shown).toBe('redis://db:6380/0')
})

it("another client's switch turns on TLS", () => {
  expect(parseMysqlUrl('mysql://db/a?tls=true').config.ssl).toMatchObject({ rejectUnauthorized: true })
  expect(parsePostgresUrl('postgres://db/a?requireSSL=true').target.tls).toMatchObject({ mode: 'require' })
})

it.each(['useSSL=false', 'useSSL=true&sslMode=REQUIRED'])('%s leaves no doubt about TLS, and is accepted', (query) => {
  expect(parseMysqlUrl(`mysql://db/a?${query}`).config.ssl !== undefined).toBe(query.includes('REQUIRED'))
})

it.each(['db', '127.0.0.1'])('on MySQL, sslmode=verify-full checks that the certificate names %s', (host) => {
  expect(parseMysqlUrl(`mysql://${host}/a?sslmode=verify-full`).config.ssl).toMatchObject({ verifyIdentity: true })
})
