// The drivers that the SQLite store and fence run on. libsql and @photostructure/sqlite come with the workspace; the
// others are installed in test/clients, since one of them compiles and one is a newer Node.
import { spawnSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import type { SqliteDatabaseClass } from '../../../src/stores/sqlite/index.js'

export type DriverName = 'libsql' | '@photostructure/sqlite' | 'better-sqlite3' | 'node:sqlite'

const clients = fileURLToPath(new URL('../../clients', import.meta.url))

/** A Node that has `node:sqlite`. */
export const NEWER_NODE_PATH = join(clients, 'node_modules/.bin/node')

/** Fails with the command that installs what is missing. */
export function expectClientsInstalled(): void {
  for (const path of [NEWER_NODE_PATH, join(clients, 'node_modules/better-sqlite3')]) {
    if (!existsSync(path))
      throw new Error(`the clients of these tests are not installed: run npm ci --prefix ${clients}`)
  }
  const { stdout } = spawnSync(NEWER_NODE_PATH, ['--version'], { encoding: 'utf8' })
  if (!/^v2[2-9]/.test(stdout))
    throw new Error(`${NEWER_NODE_PATH} must be Node 22 or newer: run npm ci --prefix ${clients}`)
}

/** The class of a driver. `node:sqlite` only under the newer Node. */
export async function loadDriver(name: DriverName): Promise<SqliteDatabaseClass> {
  if (name === 'libsql') return createRequire(import.meta.url)('libsql')
  if (name === '@photostructure/sqlite') return createRequire(import.meta.url)(name).DatabaseSync
  if (name === 'better-sqlite3') {
    expectClientsInstalled()
    return createRequire(join(clients, 'package.json'))('better-sqlite3')
  }
  const { DatabaseSync } = await import(/* @vite-ignore */ name)
  return DatabaseSync
}
