// Locates the database clients that tests link into a project for the CLI.
import { mkdirSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { addClientSearchPath } from '../../src/cli/clients.js'
import { ROOT } from '../runner/projects.js'
import type { Workspace } from './harness.js'

/** The repository's own `postgres` is version 3, which the CLI skips. Version 4 is installed under an alias. */
export const findClientFolder = (name: string, modulesFolder = 'node_modules'): string =>
  join(ROOT, modulesFolder, name === 'postgres' ? 'postgres4' : name)

/** Lets the CLI's code in this process find postgres.js 4, which a URL with several hosts needs. */
export function providePostgresJs(workspace: Workspace): void {
  mkdirSync(workspace.file('node_modules'))
  symlinkSync(findClientFolder('postgres'), workspace.file('node_modules/postgres'))
  addClientSearchPath(pathToFileURL(workspace.file('package.json')).href)
}
