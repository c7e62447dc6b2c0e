// Loads the cache's source code for the simulation, either unchanged or with a patch that removes one guard.
import { readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { compileFunction } from 'node:vm'
import ts from 'typescript'

export type Library = typeof import('../../../src/cache/create-cache.js') &
  typeof import('../../../src/cache/local/memory-budget.js') &
  typeof import('../../../src/cache/backend/memory-store.js')

/** A text replacement in one file. The path is relative to src/cache. */
export type Patch = readonly [file: string, find: string, replace: string]

const CACHE_FOLDER = fileURLToPath(new URL('../../../src/cache', import.meta.url))
const compilerOptions = { module: ts.ModuleKind.CommonJS, target: ts.ScriptTarget.ES2022 }
const requireBuiltIn = createRequire(import.meta.url)
const compiledBySource = new Map<string, string>()
/** Modules that all copies of the library share. Each additional AsyncLocalStorage would slow down every promise. */
const sharedModules = new Map<string, object>()

export const loadLibrary = (patch?: Patch): Library =>
  loadModules(['create-cache.ts', 'local/memory-budget.ts', 'backend/memory-store.ts'], patch)

/** Returns the exports of new copies of these files. Paths are relative to src/cache. */
export function loadModules<Exports>(files: readonly string[], patch?: Patch): Exports {
  const ownModules = new Map<string, object>()

  function load(path: string): object {
    const modules = path.endsWith('async-slot.ts') ? sharedModules : ownModules
    const loaded = modules.get(path)
    if (loaded !== undefined) return loaded

    const exports = {}
    modules.set(path, exports)

    const source =
      patch !== undefined && path === join(CACHE_FOLDER, patch[0])
        ? readPatchedSource(patch)
        : readFileSync(path, 'utf8')
    const code = compiledBySource.get(source) ?? ts.transpileModule(source, { compilerOptions }).outputText
    compiledBySource.set(source, code)

    const require = (name: string) =>
      name.startsWith('.') ? load(join(dirname(path), name.replace(/js$/, 'ts'))) : requireBuiltIn(name)
    compileFunction(code, ['exports', 'require'], { filename: path })(exports, require)
    return exports
  }

  return Object.assign({}, ...files.map((file) => load(join(CACHE_FOLDER, file))))
}

/** Returns the patched text of the file. Throws unless the patch applies exactly once. */
export function readPatchedSource([file, find, replace]: Patch): string {
  const parts = readFileSync(join(CACHE_FOLDER, file), 'utf8').split(find)
  if (parts.length !== 2) throw new Error(`${file} contains "${find}" ${parts.length - 1} times, not once`)
  return parts.join(replace)
}
