// @module-tag servers
// On Windows, a contributor is pointed to WSL, and Git does not convert the line endings of a checkout.
import { execFileSync, spawnSync } from 'node:child_process'
import { expect, it } from 'vitest'
import { ROOT } from './projects.js'

const spawnOptions = { cwd: ROOT, encoding: 'utf8' } as const

it('npm test on Windows exits with 1 and recommends WSL', () => {
  const fakeWindowsPlatform = 'data:text/javascript,Object.defineProperty(process, "platform", { value: "win32" })'

  const result = spawnSync(
    process.execPath,
    ['--import', fakeWindowsPlatform, 'scripts/test.mjs', '--list'],
    spawnOptions,
  )

  expect(result).toMatchObject({ status: 1, stdout: expect.stringContaining('use WSL') })
})

it('a checkout with core.autocrlf has the line endings that the linter expects', () => {
  // `--filters` prints the file as a checkout would write it.
  const text = execFileSync('git', ['-c', 'core.autocrlf=true', 'cat-file', '--filters', ':src/index.ts'], spawnOptions)

  expect(new Set(text.match(/\r?\n/g))).toEqual(new Set(['\n']))
})
