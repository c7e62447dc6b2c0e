// Applies a mutation's patches to the text of the built modules.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import type { Mutation } from './mutations.js'

export const BUILT_MODULES_FOLDER: string = fileURLToPath(new URL('../../../build/modules', import.meta.url))

export type Patches = Pick<Mutation, 'name' | 'file' | 'find' | 'replace' | 'also'>

/** Returns the patched text of each file that the mutation changes. Throws unless each patch applies exactly once. */
export function applyPatches({ name, file, find, replace, also }: Patches): Map<string, string> {
  const files = new Map<string, string>()
  for (const patch of [{ file, find, replace }, ...(also === undefined ? [] : [also])]) {
    const text = files.get(patch.file) ?? readFileSync(join(BUILT_MODULES_FOLDER, patch.file), 'utf8')
    const parts = text.split(patch.find)
    if (parts.length !== 2) throw new Error(`${name}: its text occurs ${parts.length - 1} times in ${patch.file}`)
    files.set(patch.file, parts.join(patch.replace))
  }
  return files
}
