// Converts the built ES modules to CommonJS, for loaders that cannot require them, such as Jest's. Node itself follows
// the condition `module-sync` to the ES modules, so `require` and `import` share one copy there.
import { cpSync, existsSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join, relative } from 'node:path'
import { build } from 'esbuild'

const RELATIVE_IMPORT = /(?:\bfrom |\bimport ?\(?)['"](\.\.?\/[^'"]+)\.js['"]/g

export async function buildCommonJs(root, modules) {
  const dist = join(root, 'dist')
  const commonjs = join(dist, 'commonjs')
  const { exports } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'))
  const entries = Object.values(exports).filter((entry) => entry.require !== undefined)
  const filesOf = (folder, condition, extension) =>
    reachedFrom(
      entries.map((entry) => join(folder, relative('dist', entry[condition]))),
      extension,
    )

  rmSync(commonjs, { recursive: true, force: true })
  // One file for each module, so that all entries share the modules' state.
  await build({
    entryPoints: filesOf(modules, 'default', '.js'),
    outbase: modules,
    outdir: commonjs,
    format: 'cjs',
    platform: 'node',
    // Jest refuses `import()` without a flag of Node.
    supported: { 'dynamic-import': false },
    logOverride: { 'empty-import-meta': 'error' },
  })
  // Before 5.8, and in `module: node16`, TypeScript refuses the declarations of ES modules in CommonJS.
  for (const file of filesOf(dist, 'types', '.d.ts')) cpSync(file, join(commonjs, relative(dist, file)))
  writeFileSync(join(commonjs, 'package.json'), '{ "type": "commonjs" }\n')
}

/** Returns these files and all that they import, directly or not. */
function reachedFrom(files, extension) {
  const reached = new Set(files)
  for (const file of reached) {
    for (const [, path] of readFileSync(file, 'utf8').matchAll(RELATIVE_IMPORT)) {
      const imported = join(dirname(file), path + extension)
      // An example in a comment can import a file of its reader.
      if (existsSync(imported)) reached.add(imported)
    }
  }
  return [...reached]
}
