// Gives tests the oldest supported database clients, which are installed in test/clients/oldest. A test either loads
// one directly, or runs an application that depends on it in a separate process.
import { execFile } from 'node:child_process'
import { existsSync, mkdirSync, symlinkSync } from 'node:fs'
import { createRequire } from 'node:module'
import { dirname, join } from 'node:path'
import { fastStartEnv } from '../runner/fast-start.js'
import { ROOT } from '../runner/projects.js'
import { createServerFolder } from '../servers/folders.js'

export const OLDEST_FOLDER: string = join(ROOT, 'test/clients/oldest')

/** Also searches the parent folders, where a client is installed if the other tests use its oldest release too. */
export function findOldClientFolder(name: string): string {
  if (!existsSync(join(OLDEST_FOLDER, 'node_modules')))
    throw new Error('install the older clients: npm test -- clients')

  const folders = [OLDEST_FOLDER, dirname(OLDEST_FOLDER), ROOT].map((folder) => join(folder, 'node_modules', name))
  return folders.find(existsSync) as string
}

export const requireOldClient = <Module>(name: string): Module =>
  createRequire(import.meta.url)(findOldClientFolder(name))

/** Returns the folder of a new application. `packages` maps the names that it imports to the installed names. */
export function createAppWithPackages(packages: Readonly<Record<string, string>>): string {
  const folder = createServerFolder('application')
  const link = (name: string, target: string): void => {
    const path = join(folder, 'node_modules', name)
    mkdirSync(dirname(path), { recursive: true })
    symlinkSync(target, path)
  }

  link('holdfast', ROOT)
  for (const [name, installedName] of Object.entries(packages)) link(name, findOldClientFolder(installedName))
  return folder
}

interface ProcessResult {
  /** Null if the process did not exit by itself. */
  readonly code: number | null
  readonly output: string
}

export function runNode(cwd: string, ...args: string[]): Promise<ProcessResult> {
  const options = { cwd, env: { ...process.env, ...fastStartEnv() }, timeout: 45_000, killSignal: 'SIGKILL' } as const
  return new Promise((resolve) => {
    const child = execFile(process.execPath, ['--no-deprecation', ...args], options, (_, stdout, stderr) =>
      resolve({ code: child.exitCode, output: stdout + stderr }),
    )
  })
}

export const runCli = (cwd: string, ...args: string[]): Promise<ProcessResult> =>
  runNode(cwd, join(ROOT, 'dist/cli/main.js'), ...args)
