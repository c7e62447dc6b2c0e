// Gives each page the modules that docs/getting-started.md prints: `leases.mjs`, `redis.mjs` and `shutdown.mjs`.
import { type Example, ofPages, SET_UP_PAGE } from './found.js'

/** That page prints a `leases.mjs` for each. Its own examples run with both, and all others with the first. */
export type Database = 'postgres' | 'redis'

const printed = (file: string): string[] =>
  ofPages.filter(({ from, code }) => from === SET_UP_PAGE && code.startsWith(`// ${file}\n`)).map(({ code }) => code)

const [POSTGRES = '', REDIS = ''] = printed('leases.mjs')

/** Does what the page tells a user of both databases: adds the cache of the module for Redis to `postgres`. */
function withCache(postgres: string): string {
  const added = REDIS.split('\n').filter(
    (line) => !POSTGRES.includes(line) && !/^export const (leases|records) /.test(line),
  )
  const linesOf = (isClosing: boolean) => added.filter((line) => line.startsWith(' ') === isClosing).join('\n')
  return `${linesOf(false)}\n${postgres.replace(/^ +await records\.close\(\)\n/m, `$&${linesOf(true)}\n`)}`
}

const importsCache = ({ code }: Example): boolean => /^import \{[^}]*\bcache\b.* from '\.\/leases\.mjs'/m.test(code)

/** Returns the code of every module that the examples of `page` can import, by its name without the extension. */
export function modulesOf(page: string, database: Database = 'postgres'): Record<string, string> {
  const examples = ofPages.filter(({ from }) => from === page)
  const own = Object.fromEntries(examples.map(({ name, code }) => [name, code]))
  const postgres = own.leases ?? POSTGRES
  const leases = database === 'redis' ? REDIS : examples.some(importsCache) ? withCache(postgres) : postgres
  return { redis: printed('redis.mjs').join(''), shutdown: printed('shutdown.mjs').join(''), ...own, leases }
}
