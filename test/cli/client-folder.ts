// Locates the database clients that tests link into a project for the CLI.
import { join } from 'node:path'
import { ROOT } from '../runner/projects.js'

/** The repository's own `postgres` is version 3, which the CLI skips. Version 4 is installed under an alias. */
export const findClientFolder = (name: string, modulesFolder = 'node_modules'): string =>
  join(ROOT, modulesFolder, name === 'postgres' ? 'postgres4' : name)
