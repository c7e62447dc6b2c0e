// Loads the cache's source code for the simulation, as it is or with one guard removed.
import { readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { compileFunction } from 'node:vm'
import ts from 'typescript'

export type Library = typeof import('../../../src/cache/create-cache.js') &
  typeof import('../../../src/cache/local/memory-budget.js') &
  typeof import('../../../src/cache/backend/memory-store.js')

/** A change of one file of src/cache. */
export type Patch = readonly [file: string, find: string, replace: string]

const FOLDER = fileURLToPath(new URL('../../../src/cache', import.meta.url))
const compilerOptions = { module: ts.ModuleKind.CommonJS, target: ts.ScriptTarget.ES2022 }
const requireBuiltIn = createRequire(import.meta.url)
const compiled = new Map<string, string>()
/** Modules that all copies of the library share. Each further AsyncLocalStorage would slow down every promise. */
const shared = new Map<string, object>()

export const loadLibrary = (patch?: Patch): Library =>
  loadModules(['create-cache.ts', 'local/memory-budget.ts', 'backend/memory-store.ts'], patch)

/** Returns the exports of new copies of these files. Paths are relative to src/cache. */
export function loadModules<Exports>(files: readonly string[], patch?: Patch): Exports {
  const own = new Map<string, object>()

  function load(path: string): object {
    const modules = path.endsWith('async-slot.ts') ? shared : own
    const known = modules.get(path)
    if (known !== undefined) return known
    const exports = {}
    modules.set(path, exports)
    const source =
      patch !== undefined && path === join(FOLDER, patch[0]) ? readPatchedSource(patch) : readFileSync(path, 'utf8')
    const code = compiled.get(source) ?? ts.transpileModule(source, { compilerOptions }).outputText
    compiled.set(source, code)
    const require = (name: string) =>
      name.startsWith('.') ? load(join(dirname(path), name.replace(/js$/, 'ts'))) : requireBuiltIn(name)
    compileFunction(code, ['exports', 'require'], { filename: path })(exports, require)
    return exports
  }

  return Object.assign({}, ...files.map((file) => load(join(FOLDER, file))))
}

/** Returns the patched text of the file. Throws unless the patch applies exactly once. */
export function readPatchedSource([file, find, replace]: Patch): string {
  const parts = readFileSync(join(FOLDER, file), 'utf8').split(find)
  if (parts.length !== 2) throw new Error(`${file} contains "${find}" ${parts.length - 1} times, not once`)
  return parts.join(replace)
}
