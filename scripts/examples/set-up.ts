// Gives each page the modules that docs/getting-started.md prints: `leases.mjs` and `shutdown.mjs`.
import { docExamples, readSetUp, SET_UP_PAGE, setUpFor } from './found.js'

const shutdown = docExamples.find(({ from, name }) => from === SET_UP_PAGE && name === 'shutdown')?.code ?? ''

export const DATABASES = ['postgres', 'redis', 'mysql', 'mongodb'] as const
export type Database = (typeof DATABASES)[number]

/** Returns the code of every module that the examples of `page` can import, by its name without the extension. */
export function modulesOf(page: string, database: Database = 'postgres'): Record<string, string> {
  const pageModules = Object.fromEntries(
    docExamples.filter(({ from }) => from === page).map(({ name, code }) => [name, code]),
  )
  const leases =
    database === 'postgres' ? (pageModules.leases ?? setUpFor(page).code) : readSetUp(`docs/stores/${database}.md`).code
  return { shutdown, ...pageModules, leases }
}

/** The `leases.mjs` of the other databases exports no `fence` and no `pool`. */
export const hasFence = (database: Database): boolean => database === 'postgres' || database === 'mysql'

/** Whether the `leases.mjs` of `database` exports everything that an example of Getting started uses. */
export const canRun = (database: Database, code: string): boolean =>
  hasFence(database) || !code.includes('fence.transaction(')
