// The drivers that the SQLite store and fence run on. libsql and @photostructure/sqlite come with the workspace.
// better-sqlite3 has to be compiled and node:sqlite needs a newer Node, so those two are installed in test/clients.
import { spawnSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import type { SqliteDatabaseClass } from '../../../src/stores/sqlite/index.js'

export type DriverName = 'libsql' | '@photostructure/sqlite' | 'better-sqlite3' | 'node:sqlite'

const clientsFolder = fileURLToPath(new URL('../../clients', import.meta.url))

/** A Node that has `node:sqlite`. */
export const NEWER_NODE_PATH = join(clientsFolder, 'node_modules/.bin/node')

/** Throws an error with the install command if better-sqlite3 or the newer Node is missing. */
export function expectClientsInstalled(): void {
  for (const path of [NEWER_NODE_PATH, join(clientsFolder, 'node_modules/better-sqlite3')]) {
    if (!existsSync(path))
      throw new Error(`the clients of these tests are not installed: run npm ci --prefix ${clientsFolder}`)
  }

  const { stdout } = spawnSync(NEWER_NODE_PATH, ['--version'], { encoding: 'utf8' })
  if (!/^v2[2-9]/.test(stdout))
    throw new Error(`${NEWER_NODE_PATH} must be Node 22 or newer: run npm ci --prefix ${clientsFolder}`)
}

/** Returns the database class of a driver. `node:sqlite` loads only under the newer Node. */
export async function loadDriver(name: DriverName): Promise<SqliteDatabaseClass> {
  if (name === 'libsql') return createRequire(import.meta.url)('libsql')
  if (name === '@photostructure/sqlite') return createRequire(import.meta.url)(name).DatabaseSync
  if (name === 'better-sqlite3') {
    expectClientsInstalled()
    return createRequire(join(clientsFolder, 'package.json'))('better-sqlite3')
  }
  const { DatabaseSync } = await import(/* @vite-ignore */ name)
  return DatabaseSync
}
