// Compiles a folder of examples with the settings of a user's project.
import { execFileSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { root } from './found.js'

const DEFAULTS = {
  target: 'es2022',
  module: 'nodenext',
  lib: ['es2023', 'esnext.disposable'],
  types: ['node'],
  strict: true,
  skipLibCheck: true,
  // The types of modules that are not installed at the root of this project.
  paths: { 'node:sqlite': [join(root, 'node_modules/@photostructure/sqlite/dist/index.d.ts')] },
}

/** Prints the compiler's errors, and throws if there are any. */
export function compileFolder(folder: string, include: readonly string[], options: object): void {
  const compilerOptions = { ...DEFAULTS, ...options }
  writeFileSync(join(folder, 'tsconfig.json'), JSON.stringify({ compilerOptions, include }))
  execFileSync(join(root, 'node_modules/.bin/tsc'), ['-p', folder], { stdio: 'inherit' })
}
