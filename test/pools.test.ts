// @module-tag servers
// Checks the options of every Postgres pool that users may copy: from the READMEs, the docs, the example applications,
// the doc comments and an error message.
import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import knex from 'knex'
import { expect, it } from 'vitest'
import { docExamples, ofComments, root } from '../scripts/examples/found.js'
import { postgresStore } from '../src/stores/postgres/index.js'

const read = (path: string) => readFileSync(join(root, path), 'utf8')

const applicationFiles = execFileSync('git', ['ls-files', 'examples/*.ts', 'examples/*.js'], {
  cwd: root,
  encoding: 'utf8',
})
  .trim()
  .split('\n')
  .map((from) => ({ from, code: read(from) }))

/** Appends to `options` the lines of `text` that define its constants, such as `database` in `{ ...database }`. */
function withConstantDefinitions(options: string, text: string): string {
  const names = options.match(/(?<![.\w])\w+|(?<=\.{3})\w+/g) ?? []
  return [options, ...names.map((name) => new RegExp(`const ${name} = .*`).exec(text)?.[0])].join()
}

/** Matches a call of Holdfast up to its pool, which is the first argument or the `{ listen }` option. */
const HOLDFAST_CALL_PREFIX = /postgres(Store|Records|Changes|Journal)\((this\.|\w+, \{ )?/.source

// Excerpts in the docs are covered by the application files that they quote.
const pools = [...docExamples, ...applicationFiles, ...ofComments].flatMap(({ from, code }) =>
  [...code.matchAll(/(?:(\w+) = |(\w+)\()?new (?:pg\.)?Pool\(([^)]*)\)/g)].map(([, name, callee, options = '']) => ({
    location: `${from}: ${name ?? callee}`,
    options: withConstantDefinitions(options, code + read(from)),
    isForHoldfast: new RegExp(`${HOLDFAST_CALL_PREFIX}${name ?? 'new'}\\b`).test(code),
  })),
)

const findPoolLocations = (matches: (pool: (typeof pools)[number]) => boolean) =>
  pools.filter(matches).map(({ location }) => location)

it("the search finds Holdfast's pools in the docs, the examples and the doc comments", () => {
  expect(findPoolLocations((pool) => pool.isForHoldfast).join()).toMatch(/docs\/.*examples\/.*,src\//)
})

// The example applications get their pool from the setup call.
it('the search finds application pools in the docs and the doc comments', () => {
  expect(findPoolLocations((pool) => !pool.isForHoldfast).join()).toMatch(/docs\/.*,src\//)
})

// Without the timeout, connection attempts to a hung server would fill the pool.
it('each pool that only Holdfast uses sets connectionTimeoutMillis', () => {
  expect(findPoolLocations((pool) => pool.isForHoldfast && !pool.options.includes('connectionTimeoutMillis'))).toEqual(
    [],
  )
})

it('the error for an ORM passed to postgresStore suggests a pool with connectionTimeoutMillis', () => {
  const orm = knex({ client: 'pg' })

  expect(() => postgresStore(orm as never)).toThrow(/pass new pg\.Pool\([^)]*connectionTimeoutMillis/)
})

it('no application pool sets connectionTimeoutMillis, which would also limit the wait for a busy pool', () => {
  expect(findPoolLocations((pool) => !pool.isForHoldfast && pool.options.includes('connectionTimeoutMillis'))).toEqual(
    [],
  )
})

it('each pool in the docs and the example applications reads DATABASE_URL', () => {
  const locations = findPoolLocations((pool) => !pool.options.includes('process.env.DATABASE_URL'))

  expect(locations.filter((location) => !location.startsWith('src/'))).toEqual([])
})
