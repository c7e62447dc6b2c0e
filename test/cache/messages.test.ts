// @module-tag isolated
// The cache's warnings and errors. A key can be a secret such as a session token, so messages show only its start.
// Also covers the error and the Node.js warning that an AbortSignal could cause.
import { getEventListeners } from 'node:events'
import { expect, it } from 'vitest'
import { createCache, type LoadTimeoutError, NotCacheableError } from '../../src/cache/index.js'
import { describeCacheKey, describeEntryName } from '../../src/cache/names.js'
import { VirtualClock } from '../../src/testing/clock.js'
import { captureWarnings } from '../core/capture-warnings.js'
import { range } from './helpers.js'

const TOKEN = 'sess_4f9c1e7ab2d85c3690e1f4a7b8d2c5e6'

it.each([
  [42, '42'],
  ['a-short-name', 'a-short-name'],
  ['tenant:12:user:12345', 'tenant:12:user:12345'],
  [TOKEN, 'sess_4f9...'],
  [TOKEN.slice(-16), '90e1f...'],
  [{ user: 1_234_567, token: TOKEN }, 'token=sess_4f9...&user=1234567'],
  [Buffer.alloc(32, 1), '%x010101...'],
  [{ ids: range(1_000) }, expect.stringMatching(/^ids=.{76}\.\.\.$/)],
])('a message shows short parts of a key in full, and only the start of long ones (case %#)', (key, description) => {
  expect(describeCacheKey(key)).toEqual(description)
})

it('a message shortens the key in the name of an entry, but not the namespace', () => {
  expect(describeEntryName(`{sessions-of-customers:${TOKEN}}`)).toBe('{sessions-of-customers:sess_4f9...}')
})

it('warnings and errors shorten the key, but error.key has the full key', async () => {
  const warnings = captureWarnings()
  const clock = new VirtualClock()
  const cache = createCache({ clock })

  // Each namespace causes one warning. When `version` becomes 1, the check that `verifyRate` makes after a hit finds a
  // stale value in the first namespace, and fails in the second.
  let version = 0
  const namespaces = [
    cache.namespace('stale', { verifyRate: 1, load: (_: string) => version }),
    cache.namespace('failing', { verifyRate: 1, load: (_: string) => version && Promise.reject(new Error('down')) }),
    cache.namespace('uncacheable', { load: (_: string) => new URL('https://example.com') }),
  ]
  for (version of [0, 1]) for (const namespace of namespaces) await namespace.get(TOKEN)

  const hungRead = cache.namespace('hung').get(TOKEN, () => new Promise(() => {}))
  const timeoutError = await clock.advanceUntil(
    hungRead.then(
      () => undefined,
      (cause: LoadTimeoutError) => cause,
    ),
  )
  await clock.advance(10_000) // a stale value is reported only after a second check, 10 seconds later

  expect(timeoutError?.key).toBe(TOKEN)
  expect(timeoutError?.message).toContain(' sess_4f9... ')
  expect(warnings).toEqual(range(3).map(() => expect.stringContaining(' sess_4f9... ')))
})

it('errors shorten a key that is too long, and a token that is a property name in a value', async () => {
  await expect(createCache().namespace('a').invalidate(TOKEN.repeat(300))).rejects.toThrow(/got .sess_4f9\.\.\..$/)

  const path = `.sessionsOfCustomers.${TOKEN}`
  const message = 'value.sessionsOfCustomers.sess_4f9... cannot be cached: why'
  expect(new NotCacheableError(path, 'why')).toMatchObject({ path, message })
})

it('a signal that is passed in place of the options is rejected, and the error shows the correct form', async () => {
  const rows = createCache().namespace('rows', { load: (id: number) => id })
  const signal = new AbortController().signal as never

  for (const read of [() => rows.get(1, signal), () => rows.getMany([1], signal)]) {
    await expect(read()).rejects.toThrow('options must be { signal }')
  }
})

it('reads with the same signal share one abort listener, so that Node.js does not warn of a leak', async () => {
  const rows = createCache({ clock: new VirtualClock() }).namespace<number, number>('rows')
  const controller = new AbortController()
  const { signal } = controller

  // One read finishes, and twelve hang. Node.js warns above ten listeners.
  await rows.get(99, (id) => id, { signal })
  const reads = range(12).map((id) => rows.get(id, () => new Promise(() => {}), { signal }).catch((error) => error))
  expect(getEventListeners(signal, 'abort')).toHaveLength(1)

  controller.abort('gone')
  expect(await Promise.all(reads)).toEqual(range(12).map(() => 'gone'))
})

it('a timeout and a failed revalidation are still reported if the loader has made its key invalid', async () => {
  const warnings = captureWarnings()
  const clock = new VirtualClock()
  const options = { ttlMs: 100, staleWhileRevalidateMs: 60_000 }
  const pages = createCache({ clock }).namespace<{ org: number; maxPrice?: number }, string>('pages', options)
  const read = (query: () => Promise<string>) =>
    pages.get({ org: 7 }, (search) => {
      search.maxPrice ??= Number.POSITIVE_INFINITY // not allowed in a key
      return query()
    })

  await expect(clock.advanceUntil(read(() => new Promise(() => {})))).rejects.toThrow('loading a key of "pages" took')

  // Cache a value and let it expire, so that the next read revalidates it in the background.
  await clock.advanceUntil(read(async () => 'page'))
  await clock.advance(200)
  expect(await clock.advanceUntil(read(() => Promise.reject(new Error('down'))))).toBe('page')
  await clock.advance(1)
  expect(warnings).toEqual([expect.stringContaining('loading a key of "pages" failed')])
})
