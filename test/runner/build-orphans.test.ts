// The build deletes compiled files whose source no longer exists.
import { mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { deleteOrphanedOutputs } from '../../scripts/build-orphans.mjs'

it('the build deletes the output of a moved file or folder, and keeps the rest', () => {
  const root = mkdtempSync(join(tmpdir(), 'holdfast-build-'))
  onTestFinished(() => rmSync(root, { recursive: true }))
  const outputs = ['a/kept.js', 'a/kept.d.ts', 'a/moved.js', 'a/moved.d.ts', 'moved/kept.js']
  for (const file of ['src/a/kept.ts', ...outputs.map((output) => `out/${output}`)]) {
    mkdirSync(dirname(join(root, file)), { recursive: true })
    writeFileSync(join(root, file), '')
  }

  deleteOrphanedOutputs(join(root, 'src'), join(root, 'out'))

  expect(readdirSync(join(root, 'out'), { recursive: true }).sort()).toEqual(['a', 'a/kept.d.ts', 'a/kept.js'])
})
