// Speeds up the start of the many Node processes that tests run.
import { execFileSync } from 'node:child_process'
import { existsSync, mkdirSync, renameSync, statSync } from 'node:fs'
import { devNull } from 'node:os'
import { join } from 'node:path'
import { ROOT } from './projects.js'

/** Node 22 and newer keep compiled modules in this folder. */
export const COMPILE_CACHE: string = join(ROOT, '.cache/compiled')

/**
 * The environment for a child process that runs this same Node. The Node of conda-forge is built without a startup
 * snapshot, and so needs three times as long to start. It gets the snapshot of an empty program.
 */
export function fastStartEnv(): NodeJS.ProcessEnv {
  const hasSnapshot = (process.config.variables as { node_use_node_snapshot?: boolean }).node_use_node_snapshot
  return {
    NODE_COMPILE_CACHE: COMPILE_CACHE,
    ...(!hasSnapshot && { NODE_OPTIONS: `--snapshot-blob="${ensureSnapshot()}"` }),
  }
}

function ensureSnapshot(): string {
  // A snapshot works only with the binary that built it, so its name includes the version and the inode.
  const file = join(ROOT, `.cache/node-${process.version}-${statSync(process.execPath).ino}.blob`)
  if (existsSync(file)) return file

  mkdirSync(join(ROOT, '.cache'), { recursive: true })
  // Another test process may be doing the same, and must never see half a file.
  execFileSync(process.execPath, ['--snapshot-blob', `${file}.${process.pid}`, '--build-snapshot', devNull])
  renameSync(`${file}.${process.pid}`, file)
  return file
}
