// Finds the compiled files that the entries of the package need.
import { existsSync, readFileSync } from 'node:fs'
import { dirname, join, relative } from 'node:path'

const RELATIVE_IMPORT = /(?:\bfrom |\bimport ?\(?)['"](\.\.?\/[^'"]+)\.js['"]/g

/**
 * Returns the entries' files in `modulesFolder`, and every file that they import, directly or indirectly. `entries` are
 * paths as in package.json, and `extension` is .js or .d.ts.
 */
export function findReachableFiles(entries, modulesFolder, extension) {
  const reached = new Set(
    entries.map((path) => join(modulesFolder, relative('dist', path)).replace(/\.js$/, extension)),
  )
  // The loop also visits the files that it adds to the set.
  for (const file of reached) {
    for (const [, path] of readFileSync(file, 'utf8').matchAll(RELATIVE_IMPORT)) {
      const imported = join(dirname(file), path + extension)
      // The pattern also matches examples in doc comments, which can import files that only a user's project has.
      if (existsSync(imported)) reached.add(imported)
    }
  }
  return [...reached]
}
