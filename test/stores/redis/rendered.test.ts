// Keeps the files in rendered/ equal to the scripts that Redis runs, so that every change of a script shows in a diff.
// `npx vitest run rendered.test -u` writes them.
import { expect, it } from 'vitest'
import { cacheScripts } from '../../../src/stores/redis/cache/scripts.js'
import type { Script } from '../../../src/stores/redis/driver/script.js'
import { buildFencedScript, INSTALL_SCRIPT, PRUNE_SCRIPT } from '../../../src/stores/redis/fence/lua.js'
import { recordScripts } from '../../../src/stores/redis/idempotency/lua.js'
import { createLeaseScripts } from '../../../src/stores/redis/leases/scripts.js'

const features = {
  leases: createLeaseScripts('PUBLISH', { retentionMs: 300_000, endedRetentionMs: 60_000 }),
  cache: cacheScripts,
  records: recordScripts,
  fence: {
    install: INSTALL_SCRIPT,
    prune: PRUNE_SCRIPT,
    run: buildFencedScript("return 'the script of the application'"),
  },
}
const files = Object.entries(features).flatMap(([feature, scripts]) =>
  Object.entries(scripts).map(([name, script]): [string, Script] => [`rendered/${feature}/${name}.lua`, script]),
)

const sectionsOf = (text: string): string[] => text.split(/^(?=-- =+\n-- \w)/m)
const ofAcquire = new Set(sectionsOf(features.leases.acquire.text))

/** The scripts of leases share most of their sections. Only acquire.lua shows those, and the others name them. */
const withoutShared = (text: string): string =>
  sectionsOf(text)
    .map((section) => (ofAcquire.has(section) ? `${section.split('\n')[1]}: as in acquire.lua\n` : section))
    .join('')

it.each(files)('%s is the script that Redis runs', async (path, { text }) => {
  await expect(path.endsWith('/acquire.lua') ? text : withoutShared(text)).toMatchFileSnapshot(path)
})

// Lua would report a misspelt constant only when its line runs.
it.each(files)('%s declares each of its constants once', (_, { text }) => {
  const code = text.replace(/--\[\[\w+\]\]|--.*|'[^'\n]*'/g, ' ')
  expect(code.match(/\b(?!KEYS\b|ARGV\b)[A-Z][A-Z0-9_]+\b/g)).toBeNull()
  const declared = text.match(/^-- +[A-Z0-9_]+ =/gm) ?? []
  expect(declared).toEqual([...new Set(declared)])
})
