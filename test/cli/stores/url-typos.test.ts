// The CLI warns about typos in a store URL that can make it use different locks from the application.
import { afterAll, beforeEach, expect, it, vi } from 'vitest'
import { warnAboutUrlTypos } from '../../../src/cli/stores/url-warnings.js'
import { systemClock } from '../../../src/core/clock.js'
import { captureWarnings } from '../../core/capture-warnings.js'

// Each warning is printed only once a minute, so the clock advances by a minute before each test.
let elapsedMinutes = 0
beforeEach(() => void vi.spyOn(systemClock, 'monoMs').mockReturnValue(++elapsedMinutes * 60_000))
afterAll(() => void vi.restoreAllMocks())

it.each([
  ['postgres://db/a?pgbouncer=true?holdfast.schema=secret', 'a second "?"'],
  ['postgres://db/a?user=me@corp&pgbouncer=true?sslmode=require', 'a second "?"'],
  ['mysql://me:secret@db/a?allowPublicKeyRetrieval=true?holdfast.database=b', 'a second "?"'],
  ['mongodb://db/a?appName=shop?collection=secret', 'a second "?"'],
  ['redis://db?holdfast.prefix=secret\r', 'a line break'],
  ['redis://db?holdfast.prefix=secret\r&db=1', 'a line break'],
  ['sqlite:secret.db\n', 'a line break'],
  ['sqlite:secret.db ', 'ends with a space'],
])('the typo in %j prints a warning that does not quote the URL', (url, typoDescription) => {
  const warnings = captureWarnings()

  warnAboutUrlTypos(url)

  expect(warnings).toEqual([expect.stringContaining(typoDescription)])
  expect(warnings.join()).toContain('first stop the jobs')
  expect(warnings.join()).not.toContain('secret')
})

it.each(['postgres://me:a?b=c@db/a?sslmode=require', 'redis://db?password=why?', 'sqlite:my leases.db'])(
  'the valid URL %s prints no warning',
  (url) => {
    const warnings = captureWarnings()

    warnAboutUrlTypos(url)

    expect(warnings).toEqual([])
  },
)
