// The folders of test servers, their owner, and the cached data that a new database server starts from.
import { execFile, execFileSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import {
  accessSync,
  chownSync,
  constants,
  existsSync,
  mkdirSync,
  mkdtempSync,
  renameSync,
  rmSync,
  statfsSync,
  statSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'

const run = promisify(execFile)
const TEMPLATES_FOLDER = fileURLToPath(new URL('../../.cache/templates', import.meta.url))
const IN_MEMORY_FOLDER = '/dev/shm'
const MIN_FREE_BYTES = 4 * 2 ** 30

export interface User {
  readonly name: string
  readonly uid: number
  readonly gid: number
}

let nobody: User | undefined

/** The user for servers that refuse to run as root. Undefined unless the tests run as root. */
export function serverUser(): User | undefined {
  if (process.getuid?.() !== 0) return undefined
  const id = (flag: string) => Number(execFileSync('id', [flag, 'nobody'], { encoding: 'utf8' }))
  nobody ??= { name: 'nobody', uid: id('-u'), gid: id('-g') }
  return nobody
}

const createdFolders = new Set<string>()
process.once('exit', () => {
  for (const folder of createdFolders) removeFolder(folder)
})

/** Creates a folder for one server. It is removed at exit at the latest. */
export function createServerFolder(name: string, owner?: User): string {
  const folder = mkdtempSync(join(parentFolder(), `holdfast-${name}-`))
  createdFolders.add(folder)
  if (owner !== undefined) chownSync(folder, owner.uid, owner.gid)
  return folder
}

export function removeFolder(folder: string): void {
  rmSync(folder, { recursive: true, force: true, maxRetries: 3 })
  createdFolders.delete(folder)
}

/**
 * Tests keep their data in memory if there is room, since it survives a killed server there too. Benchmarks use the
 * disk, because they must measure it.
 */
function parentFolder(): string {
  if (process.env.VITEST === undefined) return tmpdir()
  try {
    accessSync(IN_MEMORY_FOLDER, constants.W_OK)
    const { bavail, bsize } = statfsSync(IN_MEMORY_FOLDER)
    return bavail * bsize >= MIN_FREE_BYTES ? IN_MEMORY_FOLDER : tmpdir()
  } catch {
    return tmpdir() // macOS has no such folder.
  }
}

export interface Template {
  /** The server program. Another build of it gets another template. */
  readonly program: string
  /** Everything else that the data depends on. */
  readonly key: readonly (string | number)[]
  readonly owner: User | undefined
  /** Creates the data folder. */
  create(): Promise<unknown>
}

/** Fills `dataFolder` from a template in `.cache`. Only the first server of a checkout has to call `create`. */
export async function fillFromTemplate(dataFolder: string, { program, key, owner, create }: Template): Promise<void> {
  const { size, mtimeMs } = statSync(program)
  const hash = createHash('sha256').update(JSON.stringify([program, size, mtimeMs, process.getuid?.(), key]))
  const template = join(TEMPLATES_FOLDER, `${basename(program)}-${hash.digest('hex').slice(0, 12)}`)

  if (!existsSync(template)) {
    await create()
    return saveTemplate(dataFolder, template)
  }

  await run('cp', ['-R', template, dataFolder])
  if (owner !== undefined) await run('chown', ['-R', `${owner.uid}:${owner.gid}`, dataFolder])
}

/** Copies into a draft folder and then renames it, so that other test processes never see a partial template. */
async function saveTemplate(dataFolder: string, template: string): Promise<void> {
  mkdirSync(TEMPLATES_FOLDER, { recursive: true })
  const draft = mkdtempSync(join(TEMPLATES_FOLDER, 'draft-'))
  try {
    await run('cp', ['-R', dataFolder, join(draft, 'data')])
    renameSync(join(draft, 'data'), template)
  } catch (error) {
    // Another process may have saved the same template first.
    if (!existsSync(template)) throw error
  } finally {
    rmSync(draft, { recursive: true, force: true })
  }
}
