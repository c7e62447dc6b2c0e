// The CLI and the conformance suite call each guarantee by the name that the docs give it.
import { readFileSync } from 'node:fs'
import { expect, it } from 'vitest'
import { GUARANTEE_NAMES } from '../../src/protocol/guarantees.js'

it('the names of guarantees and assumptions match the tables in docs/guarantees.md', () => {
  const page = readFileSync(new URL('../../docs/guarantees.md', import.meta.url), 'utf8')
  // Matches table rows such as `| G1 | name | ...`.
  const idsAndNames = [...page.matchAll(/^\| ([GA]\d+) \| (.+?) \|/gm)].map(([, id, name]) => [id, name])

  expect(GUARANTEE_NAMES).toEqual(Object.fromEntries(idsAndNames))
})
