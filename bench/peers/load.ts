// The packages of other people, which live in a folder of their own: they are installed by the comparisons, never by the tests.
import { spawnSync } from 'node:child_process'
import { existsSync, readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'

const folder = fileURLToPath(new URL('.', import.meta.url))
/** Loads a CommonJS package of the peers. */
export const requirePeer = createRequire(import.meta.url)

/** Whether each package is installed in the version that package.json names. */
export function areInstalled(): boolean {
  const { dependencies } = requirePeer('./package.json') as { dependencies: Record<string, string> }
  return Object.entries(dependencies).every(
    ([name, wanted]) =>
      existsSync(join(folder, 'node_modules', name, 'package.json')) && wanted.split('@').at(-1) === versionOf(name),
  )
}

/** Installs them, and throws where that fails. */
export function install(): void {
  const { status } = spawnSync('npm', ['ci', '--no-audit', '--no-fund'], {
    cwd: folder,
    stdio: ['ignore', 'ignore', 'inherit'],
  })
  if (status !== 0) throw new Error('`npm ci` in bench/peers failed')
}

/** Said where they are missing. */
export const MISSING = 'other libraries are not installed: run `npm ci` in bench/peers'

/** What a package exports, read with the shape that its adapter needs of it. */
export async function load<Module>(name: string): Promise<Module> {
  const found = await import(pathToFileURL(requirePeer.resolve(name)).href)
  // Node does not find the named exports of every CommonJS file.
  return { ...found.default, ...found }
}

/** The version that is installed. */
export function versionOf(name: string): string {
  const { version } = JSON.parse(readFileSync(join(folder, 'node_modules', name, 'package.json'), 'utf8')) as {
    version: string
  }
  return version.replace(/^v/, '')
}
