// Checks the install commands in the READMEs and the docs. scripts/check-packages.ts runs those of the README.
import { readdirSync, readFileSync } from 'node:fs'
import { expect, it } from 'vitest'

const read = (path: string) => readFileSync(new URL(`../${path}`, import.meta.url), 'utf8')
const { version } = JSON.parse(read('package.json'))
const docs = readdirSync(new URL('../docs', import.meta.url), { recursive: true }).map((path) => `docs/${path}`)
const pages = ['README.md', 'packages/cli/README.md', ...docs.filter((path) => path.endsWith('.md'))]

it('every install command in the docs uses the tarball of the current version', () => {
  const commands = pages.flatMap((page) => read(page).match(/npm (install|pack) [^`#\n]*holdfast[^`#\n]*/g) ?? [])

  expect(new Set(commands.map((command) => command.trim()))).toEqual(
    new Set([
      'npm pack /path/to/holdfast',
      `npm install ./holdfast-${version}.tgz`,
      'npm pack /path/to/holdfast /path/to/holdfast/packages/cli',
      `npm install --global ./holdfast-${version}.tgz ./holdfast-cli-${version}.tgz`,
    ]),
  )
})
