// The Fastify releases on which the tests of client disconnects run. If a client disconnects before its response is
// sent, `await reply` resolves in 5.12.8, but waits forever from 5.12.9 on. Holdfast needs separate code for each case.
import { createRequire } from 'node:module'
import fastify from 'fastify'

export type CreateFastify = typeof fastify

/** Loads the package at the first call, because most files that import the test servers never start it. */
const fastify5128 = ((options?: object) => createRequire(import.meta.url)('fastify5128')(options)) as CreateFastify

export const FASTIFY_RELEASES: readonly { readonly name: string; readonly fastify: CreateFastify }[] = [
  { name: 'Fastify 5.12.8', fastify: fastify5128 },
  { name: 'Fastify 5', fastify },
]
