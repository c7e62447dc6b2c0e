// Typos in a store URL that can select different locks from the application's.
import { afterAll, beforeEach, expect, it, vi } from 'vitest'
import { warnAboutUrlTypos } from '../../../src/cli/stores/url-warnings.js'
import { systemClock } from '../../../src/core/clock.js'
import { captureWarnings } from '../../core/capture-warnings.js'

// A warning is printed only once a minute.
let minutes = 0
beforeEach(() => void vi.spyOn(systemClock, 'monoMs').mockReturnValue(++minutes * 60_000))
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
])('the typo in %j prints a warning that quotes nothing of the URL', (url, text) => {
  const printed = captureWarnings()
  warnAboutUrlTypos(url)
  expect(printed).toEqual([expect.stringContaining(text)])
  expect(printed.join()).toContain('first stop the jobs')
  expect(printed.join()).not.toContain('secret')
})

it.each(['postgres://me:a?b=c@db/a?sslmode=require', 'redis://db?password=why?', 'sqlite:my leases.db'])(
  '%s is not taken for a typo',
  (url) => {
    const printed = captureWarnings()
    warnAboutUrlTypos(url)
    expect(printed).toEqual([])
  },
)
