// Checks that a reader can paste docs/getting-started.md into a strict TypeScript project. It compiles each block as an
// .mts file, once with each database's `leases.mjs`, and without the functions that other pages leave to the reader.
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { compileFolder } from './compiler.js'
import { CACHE_PAGE, OUTPUT_FOLDER, readSetUp, SET_UP_PAGE } from './found.js'
import { canRun, DATABASES, modulesOf } from './set-up.js'

/** `tsc --init` turns these on, besides `strict`. */
const STRICTER = { exactOptionalPropertyTypes: true, noUncheckedIndexedAccess: true, verbatimModuleSyntax: true }

export function checkStrictTypes(): void {
  const folder = join(OUTPUT_FOLDER, 'strict')
  for (const database of DATABASES) {
    mkdirSync(join(folder, database), { recursive: true })
    for (const [name, code] of Object.entries(modulesOf(SET_UP_PAGE, database))) {
      if (canRun(database, code)) writeFileSync(join(folder, database, `${name}.mts`), code)
    }
  }

  writeFileSync(join(folder, 'leases-with-cache.mts'), readSetUp(CACHE_PAGE).code)
  compileFolder(folder, ['**/*.mts'], { ...STRICTER, noEmit: true })
  console.log(`${SET_UP_PAGE} compiles as strict TypeScript`)
}
