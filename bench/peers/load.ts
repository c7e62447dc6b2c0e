// Installs and loads the libraries that Holdfast is compared with. They have their own package.json in this folder, so
// that only the comparisons install them, and the tests do not depend on them.
import { spawnSync } from 'node:child_process'
import { existsSync, readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'

const peersFolder = fileURLToPath(new URL('.', import.meta.url))
/** Loads a CommonJS package of the peers. */
export const requirePeer = createRequire(import.meta.url)

/** Whether each package is installed in the version that package.json names. */
export function areInstalled(): boolean {
  const { dependencies } = requirePeer('./package.json') as { dependencies: Record<string, string> }
  // The version of an alias follows its last @, as in `npm:redlock@5.0.0-beta.2`.
  return Object.entries(dependencies).every(
    ([name, versionSpec]) =>
      existsSync(join(peersFolder, 'node_modules', name, 'package.json')) &&
      versionSpec.split('@').at(-1) === versionOf(name),
  )
}

/** Installs the packages, or throws. */
export function install(): void {
  const { status } = spawnSync('npm', ['ci', '--no-audit', '--no-fund'], {
    cwd: peersFolder,
    stdio: ['ignore', 'ignore', 'inherit'],
  })
  if (status !== 0) throw new Error('`npm ci` in bench/peers failed')
}

/** The message for a command that needs the packages and does not find them. */
export const MISSING = 'other libraries are not installed: run `npm ci` in bench/peers'

/** Imports a package. Its types may not be installed, so the caller declares the exports that it needs as `Module`. */
export async function load<Module>(name: string): Promise<Module> {
  const imported = await import(pathToFileURL(requirePeer.resolve(name)).href)
  // Node does not find the named exports of every CommonJS file.
  return { ...imported.default, ...imported }
}

/** The version that is installed. */
export function versionOf(name: string): string {
  const { version } = JSON.parse(readFileSync(join(peersFolder, 'node_modules', name, 'package.json'), 'utf8')) as {
    version: string
  }
  return version.replace(/^v/, '')
}
