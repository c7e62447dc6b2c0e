// Checks a Redis user's permissions by running the store's operations on temporary keys. The keys are deleted
// afterwards, and expire within seconds if this process is killed first.

import { randomBytes } from 'node:crypto'
import { messageOf } from '../../../core/causes.js'
import type { AcquireRequest, LeaseStore } from '../../../index.js'
import { type Finding, finding, problem } from '../../doctor/finding.js'
import type { SendCommand } from './client.js'

const TTL_MS = 5_000
const SUBSCRIBE_TIMEOUT_MS = 3_000

export interface PermissionProbeOptions {
  /** A store that keeps the records of ended leases only very briefly. */
  readonly store: LeaseStore
  readonly prefix: string
  readonly send: SendCommand
  /** The store's option `replicas`. */
  readonly replicas: number
  publish(channel: string): Promise<unknown>
  remove(names: readonly string[]): Promise<unknown>
}

export async function redisPermissionsFinding({
  store,
  prefix,
  send,
  replicas,
  publish,
  remove,
}: PermissionProbeOptions): Promise<Finding> {
  const key = `holdfast-doctor-${randomBytes(6).toString('hex')}`
  const buildRequest = (holder: string): AcquireRequest => ({
    key,
    claim: randomBytes(16).toString('hex'),
    holder,
    ttlMs: TTL_MS,
    queue: { pollMs: TTL_MS },
  })
  const [holderRequest, waiterRequest] = [buildRequest('doctor'), buildRequest('doctor too')]
  const grant = { key, claim: holderRequest.claim, holder: holderRequest.holder, token: 1 }
  const uncontended = { key: `${key}-lone`, claim: holderRequest.claim, holder: holderRequest.holder }

  const probes: [what: string, run: () => Promise<unknown>][] = [
    ['acquire', () => store.acquire(holderRequest)],
    ['join the queue', () => store.acquire(waiterRequest)],
    ['subscribe', () => subscribe(store, waiterRequest)],
    ['renew', () => store.renew([{ ...grant, ttlMs: TTL_MS }])],
    ['inspect', () => store.inspect(key)],
    ['release to a waiter', () => store.release(grant)],
    // A release succeeds even if it may not publish.
    ['wake a waiter', () => publish(prefix + key)],
    // Without waiters, a release uses different Redis commands.
    [
      'release',
      () =>
        store.acquire({ ...uncontended, ttlMs: TTL_MS }).then(({ token }) => store.release({ ...uncontended, token })),
    ],
    ['withdraw', () => store.withdraw(key, waiterRequest.claim)],
    ['list', () => scanOnce(send, `${prefix}${key}`)],
  ]
  if (replicas > 0) probes.push(['wait for replicas', () => send('wait', '0', '1')])

  const failedOperations: string[] = []
  const messages = new Set<string>()
  for (const [operation, run] of probes) {
    try {
      await run()
    } catch (error) {
      failedOperations.push(operation)
      messages.add(messageOf(error))
    }
  }
  await remove([prefix + key, prefix + uncontended.key]).catch(() => {})

  const outcome = failedOperations.length === 0 ? 'has sufficient permissions' : `cannot ${failedOperations.join(', ')}`
  const advice = [...messages].join('; ')
  return finding(
    'rights',
    `${await describeCurrentUser(send)} ${outcome}`,
    ['G8', 'G13'],
    failedOperations.length > 0 && problem(advice),
  )
}

/** Runs one step of the SCAN that `ls` uses. A full scan would visit every key of the server. */
async function scanOnce(send: SendCommand, name: string): Promise<void> {
  try {
    await send('scan', '0', 'MATCH', name, 'COUNT', '1', 'TYPE', 'string')
  } catch (error) {
    throw new Error(`ls needs +scan (${messageOf(error)})`)
  }
}

/** Subscribes like a waiting client. The store sends a first wake-up when the subscription is active. */
async function subscribe(store: LeaseStore, { key, claim }: AcquireRequest): Promise<void> {
  if (store.watch === undefined) return
  const signal = AbortSignal.timeout(SUBSCRIBE_TIMEOUT_MS)
  for await (const _ of store.watch(key, { claim, signal })) return
  throw new Error(
    `no subscription within ${SUBSCRIBE_TIMEOUT_MS / 1_000} s: check that the server and any proxy allow pub/sub`,
  )
}

async function describeCurrentUser(send: SendCommand): Promise<string> {
  try {
    return `user ${JSON.stringify(String(await send('acl', 'whoami')))}`
  } catch {
    return 'this user'
  }
}
