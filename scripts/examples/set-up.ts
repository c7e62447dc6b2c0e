// Gives each page the modules that docs/getting-started.md prints: `leases.mjs` and `shutdown.mjs`.
import { docExamples, SET_UP_PAGE, setUpFor } from './found.js'

/** Returns the code of every variant of `file` that `page` shows. */
const findModuleVariants = (file: string, page = SET_UP_PAGE): string[] =>
  docExamples.filter(({ from, code }) => from === page && code.startsWith(`// ${file}\n`)).map(({ code }) => code)

const [shutdown = ''] = findModuleVariants('shutdown.mjs')

/** The variants of `leases.mjs` that a reader can use instead of the one for Postgres. */
const OTHER_SET_UPS = {
  redis: findModuleVariants('leases.mjs').find((code) => code.includes('redisHoldfast(')),
  mysql: findModuleVariants('leases.mjs').find((code) => code.includes('mysqlHoldfast(')),
  mongodb: findModuleVariants('leases.mjs', 'docs/stores/mongodb.md').at(0),
}

export const DATABASES = ['postgres', 'redis', 'mysql', 'mongodb'] as const
export type Database = (typeof DATABASES)[number]

/** Returns the code of every module that the examples of `page` can import, by its name without the extension. */
export function modulesOf(page: string, database: Database = 'postgres'): Record<string, string> {
  const pageModules = Object.fromEntries(
    docExamples.filter(({ from }) => from === page).map(({ name, code }) => [name, code]),
  )
  const ownSetUp = page === SET_UP_PAGE ? undefined : pageModules.leases
  const leases = database === 'postgres' ? (ownSetUp ?? setUpFor(page).code) : OTHER_SET_UPS[database]
  if (leases === undefined) throw new Error(`no page prints a leases.mjs for ${database}`)
  return { shutdown, ...pageModules, leases }
}

/** The `leases.mjs` of the other databases does not use Redis, and so exports no `cache`. */
export const hasCache = (database: Database): boolean => database === 'postgres' || database === 'redis'

/** The `leases.mjs` of the other databases exports no `fence` and no `pool`. */
export const hasFence = (database: Database): boolean => database === 'postgres' || database === 'mysql'

/** Whether the `leases.mjs` of `database` exports everything that an example of Getting started uses. */
export const canRun = (database: Database, code: string): boolean =>
  (hasCache(database) || !code.includes('cache.namespace(')) &&
  (hasFence(database) || !code.includes('fence.transaction('))
