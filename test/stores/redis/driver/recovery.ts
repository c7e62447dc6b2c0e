// Helpers for the tests of failovers and half-open connections. These tests run concurrently, so each passes its own
// context, on which the helpers register their cleanup.
import type { TestContext } from 'vitest'
import { messageOf } from '../../../../src/core/causes.js'
import { createLeases } from '../../../../src/index.js'
import type { LeaseStore } from '../../../../src/protocol/contract.js'
import {
  type RedisClient,
  type RedisConnection,
  redisConnection,
  redisStore,
} from '../../../../src/stores/redis/index.js'
import { VirtualClock } from '../../../../src/testing/index.js'
import { type TcpProxy, tcpProxy } from '../../../../src/testing/proxy.js'
import { RedisServer } from '../../../servers/redis.js'
import { RedisPrimaryEndpoint } from '../../../servers/redis-address.js'
import { waitUntil } from '../../../servers/waiting.js'
import { HOUR_MS, uniqueName } from '../harness.js'

export const RECOVERY_TIMEOUT_MS = 60_000
export const noop = () => {}

/** Stops the servers when the test has finished. */
export async function stopAfterTest<Servers extends { stop(): Promise<void> }>(
  starting: Promise<Servers>,
  { onTestFinished }: TestContext,
): Promise<Servers> {
  const servers = await starting
  onTestFinished(() => servers.stop())
  return servers
}

/** Starts a primary and its replica behind one address. */
export const startAddress = (test: TestContext, starting = RedisPrimaryEndpoint.start()) =>
  stopAfterTest(starting, test)

export const startServer = (test: TestContext, ...args: string[]) => stopAfterTest(RedisServer.start(...args), test)

export async function startProxy(target: { readonly port: number }, test: TestContext): Promise<TcpProxy> {
  const proxy = await tcpProxy(target)
  test.onTestFinished(() => proxy.close())
  return proxy
}

export function openConnection(create: () => RedisClient, { onTestFinished }: TestContext): RedisConnection {
  const connection = redisConnection(create)
  onTestFinished(() => connection.close())
  return connection
}

/** Returns a function that acquires and releases a new lock, to check whether the store works. */
export function createLockProbe(store: LeaseStore, test: TestContext, callTimeoutMs = 1_000): () => Promise<unknown> {
  const leases = createLeases({ store, callTimeoutMs, ttlMs: HOUR_MS })
  test.onTestFinished(() => leases.close().catch(noop))
  return () => leases.tryAcquire(uniqueName()).then((lease) => lease?.release())
}

/**
 * The client's clock never moves, so only a wake-up ends a wait. Redis drops a waiter that misses its polls, so the
 * requests announce a long poll interval.
 */
export function createLeasesWithoutPolling(client: RedisClient | RedisConnection) {
  const store = redisStore(client)
  const acquire = store.acquire.bind(store)
  store.acquire = (request, call) => acquire({ ...request, queue: { pollMs: HOUR_MS } }, call)
  return createLeases({ store, clock: new VirtualClock(), ttlMs: HOUR_MS })
}

/** Retries `work` until it resolves to anything but false. `phase` completes the error message after a timeout. */
export const waitForSuccess = (work: () => Promise<unknown>, phase: string) =>
  waitUntil(
    `work succeeds ${phase}`,
    () =>
      work().then(
        (result) => result !== false,
        () => false,
      ),
    RECOVERY_TIMEOUT_MS,
  )

/** Expects `work` to succeed at first, after a failover, and after the open connections have become half-open. */
export async function expectRecovery(
  endpoints: readonly RedisPrimaryEndpoint[],
  work: () => Promise<unknown>,
): Promise<void> {
  await waitForSuccess(work, 'at first')

  await Promise.all(endpoints.map((endpoint) => endpoint.failOver()))
  await waitForSuccess(work, 'after the failover')

  for (const endpoint of endpoints) endpoint.silence()
  await waitForSuccess(work, 'after the connections became half-open')
}

export const captureErrorMessage = (work: () => Promise<unknown>) => work().then(() => 'no error', messageOf)
