// The Postgres pools that users copy from the README, the docs, the examples, the doc comments and an error.
import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import knex from 'knex'
import { expect, it } from 'vitest'
import { docExamples, ofComments, root } from '../scripts/examples/found.js'
import { postgresStore } from '../src/stores/postgres/index.js'

const read = (path: string) => readFileSync(join(root, path), 'utf8')

const ofApplications = execFileSync('git', ['ls-files', 'examples/*.ts', 'examples/*.js'], {
  cwd: root,
  encoding: 'utf8',
})
  .trim()
  .split('\n')
  .map((from) => ({ from, code: read(from) }))

/** Returns `options`, and the lines of `text` that define the constants in it, as for `{ ...database }`. */
function expanded(options: string, text: string): string {
  const names = options.match(/(?<![.\w])\w+|(?<=\.{3})\w+/g) ?? []
  return [options, ...names.map((name) => new RegExp(`const ${name} = .*`).exec(text)?.[0])].join()
}

/** What precedes a pool that Holdfast gets as its first argument, or as the option `{ listen }`. */
const HOLDFAST_ARGUMENT = /postgres(Store|Records|Changes|Journal)\((this\.|\w+, \{ )?/.source

// The lines of an excerpt are in its application.
const pools = [...docExamples, ...ofApplications, ...ofComments].flatMap(({ from, code }) =>
  [...code.matchAll(/(?:(\w+) = |(\w+)\()?new (?:pg\.)?Pool\(([^)]*)\)/g)].map(([, name, callee, options = '']) => ({
    place: `${from}: ${name ?? callee}`,
    options: expanded(options, code + read(from)),
    isForHoldfast: new RegExp(`${HOLDFAST_ARGUMENT}${name ?? 'new'}\\b`).test(code),
  })),
)

const placesWhere = (isWrong: (pool: (typeof pools)[number]) => boolean) =>
  pools.filter(isWrong).map(({ place }) => place)

it('the pools of stores and of applications are found', () => {
  for (const isForHoldfast of [true, false]) {
    const places = placesWhere((pool) => pool.isForHoldfast === isForHoldfast).join()
    expect(places).toMatch(/docs\/getting-started\.md.*examples\/.*,src\//)
  }
})

it('each pool that only Holdfast uses limits its logins, which would otherwise fill it after a hung server', () => {
  expect(placesWhere((pool) => pool.isForHoldfast && !pool.options.includes('connectionTimeoutMillis'))).toEqual([])
})

it('the pool that an error advises instead of an ORM limits its logins too', () => {
  const orm = knex({ client: 'pg' })
  expect(() => postgresStore(orm as never)).toThrow(/pass new pg\.Pool\([^)]*connectionTimeoutMillis/)
})

it('no other pool has that limit, which also ends the wait for a busy pool', () => {
  expect(placesWhere((pool) => !pool.isForHoldfast && pool.options.includes('connectionTimeoutMillis'))).toEqual([])
})

it('each pool of a page or an application reads DATABASE_URL', () => {
  const places = placesWhere((pool) => !pool.options.includes('process.env.DATABASE_URL'))
  expect(places.filter((place) => !place.startsWith('src/'))).toEqual([])
})
