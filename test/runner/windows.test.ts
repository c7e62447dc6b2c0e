// What a contributor on Windows meets in a clone.
import { execFileSync, spawnSync } from 'node:child_process'
import { expect, it } from 'vitest'
import { ROOT } from './projects.js'

const inRoot = { cwd: ROOT, encoding: 'utf8' } as const

it('npm test on Windows advises WSL', () => {
  const asWindows = 'data:text/javascript,Object.defineProperty(process, "platform", { value: "win32" })'
  const result = spawnSync(process.execPath, ['--import', asWindows, 'scripts/test.mjs', '--list'], inRoot)
  expect(result).toMatchObject({ status: 1, stdout: expect.stringContaining('use WSL') })
})

it('a checkout with core.autocrlf has the line endings that the linter expects', () => {
  const text = execFileSync('git', ['-c', 'core.autocrlf=true', 'cat-file', '--filters', ':src/index.ts'], inRoot)
  expect(new Set(text.match(/\r?\n/g))).toEqual(new Set(['\n']))
})
