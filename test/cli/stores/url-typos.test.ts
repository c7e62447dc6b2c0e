// @module-tag unit
// The CLI refuses typos in a store URL that can make it use different locks from the application.
import { expect, it } from 'vitest'
import { refuseUrlTypos } from '../../../src/cli/stores/url-warnings.js'

it.each([
  ['postgres://db/a?pgbouncer=true?holdfast.schema=secret', 'a second "?"'],
  ['postgres://db/a?user=me@corp&pgbouncer=true?sslmode=require', 'a second "?"'],
  ['mysql://me:secret@db/a?allowPublicKeyRetrieval=true?holdfast.database=b', 'a second "?"'],
  ['mongodb://db/a?appName=shop?collection=secret', 'a second "?"'],
  ['redis://db?holdfast.prefix=secret\r', 'a line break'],
  ['redis://db?holdfast.prefix=secret\r&db=1', 'a line break'],
  ['sqlite:secret.db\n', 'a line break'],
  ['sqlite:secret.db ', 'ends with a space'],
])('the typo in %j is refused with an error that does not quote the URL', (url, typoDescription) => {
  expect(() => refuseUrlTypos(url)).toThrow(typoDescription)
  expect(() => refuseUrlTypos(url)).not.toThrow('secret')
})

it.each(['postgres://me:a?b=c@db/a?sslmode=require', 'redis://db?password=why?', 'sqlite:my leases.db'])(
  'the valid URL %s is accepted',
  (url) => expect(() => refuseUrlTypos(url)).not.toThrow(),
)
