// @module-tag isolated
// Unit tests of the CLI's parsing and formatting: durations, escaped names, tables, the margin and grace period of
// `run`, and store URLs.
import { homedir, userInfo } from 'node:os'
import { join, resolve } from 'node:path'
import { describe, expect, it, vi } from 'vitest'
import { chooseStore } from '../../src/cli/connect.js'
import { parseDuration } from '../../src/cli/duration.js'
import { CliError } from '../../src/cli/exit.js'
import { resolveJobDurations } from '../../src/cli/run/durations.js'
import { openStoreUrl } from '../../src/cli/stores/index.js'
import { sqliteUrlToPath } from '../../src/cli/stores/sqlite/url.js'
import { escapeName, escapeUnprintable, formatExactDuration, formatTable, roughDuration } from '../../src/cli/text.js'

const usageError = (message: RegExp) =>
  expect.objectContaining({ exitCode: 64, message: expect.stringMatching(message) })

function captureError(run: () => unknown): unknown {
  try {
    run()
  } catch (error) {
    return error
  }
  throw new Error('nothing was thrown')
}

describe('durations', () => {
  it.each([
    ['500ms', 500],
    ['30s', 30_000],
    ['1.5m', 90_000],
    ['2h', 7_200_000],
    ['0s', 0],
    ['1.1h', 3_960_000],
    ['0.001s', 1],
    ['90.46d', 7_815_744_000],
    ['P90.46DT1S', 7_815_745_000],
    ['0.3333333333333333h', 1_200_000],
    ['0', 0],
    ['1d', 86_400_000],
    ['2w', 1_209_600_000],
    ['1h30m', 5_400_000],
    ['1m 30s 5ms', 90_005],
    ['1 s', 1_000],
    ['5 min', 300_000],
    ['2 hours', 7_200_000],
    ['PT30S', 30_000],
    ['PT0.5S', 500],
    ['P1DT2H3M', 93_780_000],
    ['600h', 2_160_000_000], // above 2^31 - 1 ms
  ])('parseDuration reads "%s" as %i ms', (text, ms) => {
    expect(parseDuration('--x', text)).toBe(ms)
  })

  it.each([
    '',
    ' ',
    '30',
    '-1s',
    '+1s',
    '1e3s',
    '0.5ms',
    's',
    'NaN',
    'Infinity',
    '1y',
    'P1M',
    'PT',
    '1h30',
    '1s1h',
    '30S',
    '1s2s',
    '٣s',
  ])('parseDuration rejects %j with a usage error that names the option', (text) => {
    expect(captureError(() => parseDuration('--x', text))).toEqual(usageError(/^--x /))
  })

  it('parseDuration has no rounding error for any number of days or weeks below 200 with two decimals', () => {
    // A hundredth of a day has 864,000 ms, and a hundredth of a week has 6,048,000 ms.
    const isExact = (hundredths: number) =>
      parseDuration('--x', `${hundredths / 100}d`) === hundredths * 864_000 &&
      parseDuration('--x', `${hundredths / 100}w`) === hundredths * 6_048_000

    expect([...Array(20_000).keys()].filter((hundredths) => !isExact(hundredths))).toEqual([])
  })

  it('formatExactDuration writes a duration as a user would type it in an option', () => {
    expect([750, 1_000, 90_000, 3_600_000, 0].map(formatExactDuration)).toEqual(['750ms', '1s', '90s', '1h', '0ms'])
  })

  it('roughDuration rounds a duration to a readable unit', () => {
    expect([0, 0.2, 950, 29_460, 300_000, 9_000_000].map(roughDuration)).toEqual([
      '0 ms',
      '1 ms',
      '950 ms',
      '29.5 s',
      '5 min',
      '2.5 h',
    ])
  })
})

describe('output', () => {
  it('control characters are escaped, different names stay distinct, and printable text is unchanged', () => {
    expect(escapeUnprintable('a\x1b[2J\x9bb\u200b\u2028')).toBe('a\\u{1b}[2J\\u{9b}b\\u{200b}\\u{2028}')
    expect(escapeName('\\u{1b}')).not.toBe(escapeName('\x1b'))
    expect(escapeUnprintable('plain text, ü 漢 🎉')).toBe('plain text, ü 漢 🎉')
  })

  it('formatTable aligns its columns, and right-aligns the chosen ones', () => {
    const rows = [
      ['long', '1'],
      ['x', '100'],
    ]

    expect(formatTable(['A', 'N'], rows, new Set(['N']))).toBe('A       N\nlong    1\nx     100\n')
  })
})

describe('the margin and grace period of run', () => {
  it.each([
    [3_000, 1_000, 500],
    [5_000, 1_000, 500],
    [30_000, 6_000, 3_000],
    [600_000, 120_000, 10_000],
  ])('a TTL of %i ms gives a margin of %i ms and a default grace period of %i ms', (ttlMs, marginMs, graceMs) => {
    expect(resolveJobDurations(ttlMs, undefined)).toEqual({ ttlMs, marginMs, graceMs })
  })

  it('--grace must leave 250 ms between SIGKILL and the expiry', () => {
    // A TTL of 30 s has a margin of 6,000 ms.
    expect(resolveJobDurations(30_000, 5_750).graceMs).toBe(5_750)
    expect(captureError(() => resolveJobDurations(30_000, 5_751))).toEqual(
      usageError(/^--grace must be at most 5750ms with --ttl 30s/),
    )
  })

  it('a --ttl below 3s is rejected', () => {
    expect(captureError(() => resolveJobDurations(2_999, undefined))).toEqual(
      usageError(/^--ttl must be at least 3s, got 2999ms/),
    )
  })
})

describe('store URLs', () => {
  it.each([
    ['sqlite:x.db', resolve('x.db')],
    ['sqlite:./a/x.db', resolve('a/x.db')],
    ['sqlite:/abs/x.db', '/abs/x.db'],
    ['sqlite:///abs/x.db', '/abs/x.db'],
    ['SQLite:/abs/x.db', '/abs/x.db'],
    ['file:/abs/x.db?connection_limit=1', '/abs/x.db'],
    ['file:///a%20b/x.db', '/a b/x.db'],
    ['file://localhost/x.db', '/x.db'],
    ['sqlite:~/x.db', join(homedir(), 'x.db')],
    ['sqlite:/a%20b%25%23%3F/x.db', '/a b%#?/x.db'],
    ['sqlite:/a b/ü.db', '/a b/ü.db'],
  ])('%s refers to the file %s', (url, path) => {
    expect(sqliteUrlToPath(url)).toBe(path)
  })

  it.each([
    ['/var/leases.db', /; for a SQLite file write sqlite:\/var\/leases\.db$/],
    ['leases.db', /write sqlite:leases\.db$/],
    ['../leases', /write sqlite:\.\.\/leases$/],
    ['C:\\leases', /write sqlite:C:\\leases$/],
    ['', /must be a URL/],
    ['Redis', /; for Redis write redis:\/\//],
    ['"redis://db"', /; remove the quotes$/],
    ['sqlite:', /needs the path of a file/],
    ['sqlite:/x?mode=ro', /must not contain "\?" or "#"/],
    ['sqlite:/x%zz', /has an invalid percent-encoding/],
    ['sqlite:/x%00', /must not contain a NUL character/],
    ['sqlite://host/x', /must not have a host/],
    ['file::memory:', /is not shared between processes/],
    ['sqlite::memory:', /is not shared between processes/],
    ['nats://me:secret@db/a/b', /^the bucket name in a nats: URL must consist of/],
    ['kubernetes:No_secret', /^the namespace in a kubernetes: URL must be/],
    ['kubernetes:jobs?name=1', /has no parameter "name"; it takes kubeconfig, context/],
    ['couchdb://me:secret@db/x', /^unknown store scheme couchdb:; a store URL must start with one of sqlite:, redis:/],
    ['me:secret@db', /^unknown store scheme; a store URL must start with/],
    ['user secret@db', /must be a URL such as sqlite:\.\/leases\.db; for a server/],
    ['my_user:secret@shop.db', /; for a server/],
    ['127.0.0.1:6379', /; for a server, start with its scheme, as in redis:\/\/HOST:PORT/],
    ['10.0.0.5:5432/shop', /; for a server/],
    ['[::1]:6379', /; for a server/],
    ['my_redis:6379', /; for a server/],
    ['localhost', /; for a server/],
    ['db.example.com/shop', /; for a server/],
    ['//db:6379', /; for a server/],
    ['/run/redis.sock', /; for a server/],
  ])('"%s" is rejected with a usage error that contains no password', async (url, message) => {
    const error = await openStoreUrl(url).catch((thrown: unknown) => thrown)

    expect(error).toBeInstanceOf(CliError)
    expect(error).toEqual(usageError(message))
    expect((error as Error).message).not.toContain('secret')
  })

  it("the local store is in the user's home directory, even if HOME is empty", () => {
    vi.stubEnv('HOME', '')
    expect(sqliteUrlToPath(chooseStore('local', {}).url)).toMatch(userInfo().homedir)
    vi.unstubAllEnvs()
  })

  it('the URL of the local store survives special characters in its path', () => {
    const { url, isLocal } = chooseStore('local', { XDG_STATE_HOME: '/odd %23 #?/x' })

    expect(isLocal).toBe(true)
    if (process.platform === 'linux') expect(sqliteUrlToPath(url)).toBe('/odd %23 #?/x/holdfast/leases.db')
  })

  it('HOLDFAST_STORE names the store, and --store overrides HOLDFAST_STORE', () => {
    expect(chooseStore(undefined, { HOLDFAST_STORE: 'sqlite:a' })).toEqual({ url: 'sqlite:a' })
    expect(chooseStore('sqlite:b', { HOLDFAST_STORE: 'sqlite:a' })).toEqual({ url: 'sqlite:b' })
  })

  it('trailing whitespace in HOLDFAST_STORE is ignored', () => {
    expect(chooseStore(undefined, { HOLDFAST_STORE: 'sqlite:a \r' }).url).toBe('sqlite:a')
  })
})
