// The troubleshooting page explains exactly the warnings that the sources can print.
import { readdirSync, readFileSync } from 'node:fs'
import { expect, it } from 'vitest'

const read = (path: string) => readFileSync(new URL(`../${path}`, import.meta.url), 'utf8')
const codesIn = (text: string, pattern: RegExp) =>
  [...new Set([...text.matchAll(pattern)].map(([, code]) => code))].sort()

const files = readdirSync(new URL('../src', import.meta.url), { recursive: true, encoding: 'utf8' })
const sources = files.filter((path) => path.endsWith('.ts')).map((path) => read(`src/${path}`))

it('no warning code is computed, because the check of the page would miss it', () => {
  expect(sources.join('\n').match(/HOLDFAST_\w*\$\{(?!string\}).*|\bcode: (?!['`]).*'HOLDFAST_.*/g)).toBeNull()
})

it('every warning code has a row on the troubleshooting page, and every row has a warning', () => {
  expect(codesIn(read('docs/troubleshooting.md'), /^\| `(HOLDFAST_\w+)`/gm)).toEqual(
    codesIn(sources.join('\n'), /code: '(HOLDFAST_\w+)'/g),
  )
})
