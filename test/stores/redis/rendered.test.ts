// Keeps the files in rendered/ equal to the scripts that Redis runs, so that every change of a script shows in a diff.
// `npx vitest run rendered.test -u` writes them.
import { Redis } from 'ioredis'
import { expect, it, onTestFinished, vi } from 'vitest'
import { cacheScripts } from '../../../src/stores/redis/cache/lua.js'
import type { Script } from '../../../src/stores/redis/driver/script.js'
import { Server } from '../../../src/stores/redis/driver/server.js'
import { recordScripts } from '../../../src/stores/redis/idempotency/lua.js'
import { redisFence } from '../../../src/stores/redis/index.js'
import { scriptsFor } from '../../../src/stores/redis/leases/scripts.js'

const features = {
  leases: scriptsFor('PUBLISH', { retentionMs: 300_000, endedRetentionMs: 60_000 }),
  cache: cacheScripts,
  records: recordScripts,
}
const files = Object.entries(features).flatMap(([feature, scripts]) =>
  Object.entries(scripts).map(([name, script]): [string, Script] => [`rendered/${feature}/${name}.lua`, script]),
)

it.each(files)('%s is the script that Redis runs', async (path, { text }) => {
  await expect(text).toMatchFileSnapshot(path)
})

// Lua would report a misspelt constant only when its line runs.
it.each(Object.entries(features.leases))('the script %s declares each of its constants once', (_, { text }) => {
  const code = text.replace(/--\[\[\w+\]\]|--.*|'[^'\n]*'/g, ' ')
  expect(code.match(/\b(?!KEYS\b|ARGV\b)[A-Z][A-Z0-9_]+\b/g)).toBeNull()
  const declared = text.match(/^-- +[A-Z0-9_]+ =/gm) ?? []
  expect(declared).toEqual([...new Set(declared)])
})

it('rendered/fence has the scripts that a fence sends', async () => {
  onTestFinished(() => void vi.restoreAllMocks())
  vi.spyOn(Server.prototype, 'ready').mockReturnValue(undefined)
  const run = vi.spyOn(Server.prototype, 'run').mockRejectedValue(new Error('not sent'))
  const fence = redisFence(new Redis({ lazyConnect: true }))
  const grant = { key: 'report', token: 7, claim: 'claim', holder: 'holder' }
  const calls = {
    install: () => fence.install(),
    run: () => fence.run(grant, { script: "return 'the script of the application'" }),
  }
  for (const [name, call] of Object.entries(calls)) {
    await expect(call()).rejects.toThrow('not sent')
    const script = run.mock.lastCall?.[1] as Script
    await expect(script.text).toMatchFileSnapshot(`rendered/fence/${name}.lua`)
  }
})
