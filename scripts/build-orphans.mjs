// tsc keeps the output of a source file that was moved or deleted, and tests would go on using it.
import { existsSync, readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'

/** Deletes the compiled files and folders that no longer have a source. */
export function deleteOrphanedOutputs(sourceFolder, outputFolder) {
  for (const output of readdirSync(outputFolder, { recursive: true })) {
    const source = join(sourceFolder, output.replace(/\.(js|d\.ts)$/, '.ts'))
    if (!existsSync(source)) rmSync(join(outputFolder, output), { recursive: true, force: true })
  }
}
