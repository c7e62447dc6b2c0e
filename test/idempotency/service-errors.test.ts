// By default, failed work frees its key, unless its error shows that a request to another service got no response.
import { createServer, type RequestListener } from 'node:http'
import type { AddressInfo } from 'node:net'
import Stripe from 'stripe'
import { expect, it, onTestFinished } from 'vitest'
import { StoreError } from '../../src/index.js'
import { listen } from '../http/servers.js'
import { freePort } from '../servers/ports.js'
import { createOnceFixture } from './fixture.js'

const host = '127.0.0.1'
const errorWith = (fields: object): Error => Object.assign(new Error('failed'), fields)

async function startProvider(listener: RequestListener): Promise<number> {
  const server = createServer(listener)
  onTestFinished((await listen(server)).close)
  return (server.address() as AddressInfo).port
}

const chargeWithStripe = (port: number): Promise<unknown> =>
  new Stripe('sk_test_1', { host, port, protocol: 'http', maxNetworkRetries: 0 }).charges.create({})

/** Returns 'ran', or the code of the second call's error. */
async function callAgainAfter(failingWork: () => Promise<unknown>): Promise<string> {
  const { run } = createOnceFixture()
  await expect(run(failingWork)).rejects.toThrow()
  return await run(() => 'ran').catch(({ code }) => code)
}

it('the outcome is unknown after fetch times out', async () => {
  const timeout = new AbortController()
  const port = await startProvider(() => timeout.abort(new DOMException('timed out', 'TimeoutError')))

  expect(await callAgainAfter(() => fetch(`http://${host}:${port}`, timeout))).toBe('UNKNOWN_OUTCOME')
})

it.each([
  { client: 'fetch', pay: (port: number) => fetch(`http://${host}:${port}`, { method: 'POST' }) },
  { client: "Stripe's SDK", pay: chargeWithStripe },
])('with $client, a broken connection makes the outcome unknown, but a refused one frees the key', async ({ pay }) => {
  const breakingPort = await startProvider(({ socket }) => socket.destroy())
  const closedPort = await freePort()

  expect(await callAgainAfter(() => pay(breakingPort))).toBe('UNKNOWN_OUTCOME')
  expect(await callAgainAfter(() => pay(closedPort))).toBe('ran')
})

it.each([
  ['a 502', errorWith({ status: 502 })],
  ['a 504 in an attached response', errorWith({ response: { statusCode: 504 } })],
  ['an error that wraps a reset', new Error('the payment failed', { cause: errorWith({ code: 'ECONNRESET' }) })],
  ['an SDK error that only its class identifies', new (class APIConnectionTimeoutError extends Error {})()],
  ["an abort in OpenAI's SDK", new (class APIUserAbortError extends Error {})()],
  ["a 504 in AWS's SDK", errorWith({ $metadata: { httpStatusCode: 504 } })],
  ['a timeout of node-fetch', errorWith({ type: 'request-timeout' })],
  ["gRPC's deadline", new Error('4 DEADLINE_EXCEEDED: Deadline exceeded after 0.9s')],
  ['a lost connection of pg', new Error('Connection terminated unexpectedly')],
  ['a lost connection of Knex', new Error('insert into "orders" default values - Connection terminated unexpectedly')],
  ['a lost connection of postgres.js', errorWith({ code: 'CONNECTION_CLOSED' })],
  ['a lost connection of Sequelize', errorWith({ parent: errorWith({ code: 'ECONNRESET' }) })],
  ['a query timeout of Knex', errorWith({ name: 'KnexTimeoutError', timeout: 700 })],
  ['a query timeout of mysql2', errorWith({ code: 'PROTOCOL_SEQUENCE_TIMEOUT' })],
])('the outcome is unknown after %s', async (_, error) => {
  expect(await callAgainAfter(() => Promise.reject(error))).toBe('UNKNOWN_OUTCOME')
})

const connectTimeout = errorWith({ code: 'ETIMEDOUT', syscall: 'connect' })
const lockTimeout = new StoreError('no response', { outcome: 'unknown', cause: errorWith({ code: 'ETIMEDOUT' }) })

it.each([
  ['a 429', errorWith({ status: 429 })],
  ['a 503', errorWith({ status: 503 })],
  ['a timeout while connecting', connectTimeout],
  ['a timeout while connecting to several addresses', errorWith({ code: 'ETIMEDOUT', errors: [connectTimeout] })],
  [
    "pg's timeout while connecting",
    new Error('Connection terminated due to connection timeout', {
      cause: new Error('Connection terminated unexpectedly'),
    }),
  ],
  ["a full pool's timeout", new (class TimeoutError extends Error {})()],
  ["a timeout of Knex's pool", errorWith({ name: 'KnexTimeoutError' })],
  ['a lock wait', errorWith({ code: 'ER_LOCK_WAIT_TIMEOUT' })],
  ["an error that wraps the timeout of a lock's store", new Error('the wallet is busy', { cause: lockTimeout })],
  ['a thrown string', 'no'],
])('the key is free after %s', async (_, error) => {
  expect(await callAgainAfter(() => Promise.reject(error))).toBe('ran')
})
