// @module-tag unit
// Keeps the files in rendered/ equal to the scripts that Redis runs, so that every change of a script shows in a diff.
// `npx vitest run rendered.test -u` updates the files.
import { expect, it } from 'vitest'
import { cacheScripts } from '../../../src/stores/redis/cache/scripts.js'
import type { Script } from '../../../src/stores/redis/driver/script.js'
import { buildFencedScript, INSTALL_SCRIPT, PRUNE_SCRIPT } from '../../../src/stores/redis/fence/lua.js'
import { recordScripts } from '../../../src/stores/redis/idempotency/lua.js'
import { createLeaseScripts } from '../../../src/stores/redis/leases/scripts.js'

const scriptsByFeature = {
  leases: createLeaseScripts('PUBLISH', { retentionMs: 300_000, endedRetentionMs: 60_000 }),
  cache: cacheScripts,
  records: recordScripts,
  fence: {
    install: INSTALL_SCRIPT,
    prune: PRUNE_SCRIPT,
    run: buildFencedScript("return 'the script of the application'"),
  },
}
const renderedFiles = Object.entries(scriptsByFeature).flatMap(([feature, scripts]) =>
  Object.entries(scripts).map(([name, script]): [string, Script] => [`rendered/${feature}/${name}.lua`, script]),
)

/** Each section begins with a divider line, followed by its heading. */
const splitIntoSections = (text: string): string[] => text.split(/^(?=-- =+\n-- \w)/m)
const acquireSections = new Set(splitIntoSections(scriptsByFeature.leases.acquire.text))

/** The lease scripts share most sections. Only acquire.lua shows those in full, and the others show the heading. */
const abbreviateSharedSections = (text: string): string =>
  splitIntoSections(text)
    .map((section) => (acquireSections.has(section) ? `${section.split('\n')[1]}: as in acquire.lua\n` : section))
    .join('')

it.each(renderedFiles)('%s is the script that Redis runs', async (path, { text }) => {
  await expect(path.endsWith('/acquire.lua') ? text : abbreviateSharedSections(text)).toMatchFileSnapshot(path)
})

// Rendering inlines each declared constant, and turns its declaration into a comment. So an uppercase name that is left
// in the code is undeclared or misspelled, which Lua would report only when that line runs.
it.each(renderedFiles)('%s declares each of its constants once', (_, { text }) => {
  const withoutCommentsAndStrings = text.replace(/--\[\[\w+\]\]|--.*|'[^'\n]*'/g, ' ')
  const undeclaredConstants = withoutCommentsAndStrings.match(/\b(?!KEYS\b|ARGV\b)[A-Z][A-Z0-9_]+\b/g)
  expect(undeclaredConstants).toBeNull()

  const declarations = text.match(/^-- +[A-Z0-9_]+ =/gm) ?? []
  expect(declarations).toEqual([...new Set(declarations)])
})
