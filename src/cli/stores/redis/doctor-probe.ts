// Checks a Redis user's permissions by running the store's operations on temporary keys. The keys are deleted
// afterwards, and expire within seconds if this process is killed first.

import { randomBytes } from 'node:crypto'
import { messageOf } from '../../../core/causes.js'
import type { AcquireRequest, LeaseStore } from '../../../index.js'
import { type Finding, finding, problem } from '../../doctor/finding.js'
import type { SendCommand } from './client.js'

const TTL_MS = 5_000
const WATCH_MS = 3_000

export interface PermissionProbeOptions {
  /** A store that keeps the records of ended leases only very briefly. */
  readonly store: LeaseStore
  readonly prefix: string
  readonly send: SendCommand
  /** The store's option `replicas`. */
  readonly replicas: number
  /** Deletes keys of the server. */
  remove(names: readonly string[]): Promise<unknown>
}

export async function redisPermissionsFinding({
  store,
  prefix,
  send,
  replicas,
  remove,
}: PermissionProbeOptions): Promise<Finding> {
  const key = `holdfast-doctor-${randomBytes(6).toString('hex')}`
  const requestOf = (holder: string): AcquireRequest => ({
    key,
    claim: randomBytes(16).toString('hex'),
    holder,
    ttlMs: TTL_MS,
    queue: { pollMs: TTL_MS },
  })
  const [first, second] = [requestOf('doctor'), requestOf('doctor too')]
  const grant = { key, claim: first.claim, holder: first.holder, token: 1 }
  const lone = { key: `${key}-lone`, claim: first.claim, holder: first.holder }
  const tries: [what: string, run: () => Promise<unknown>][] = [
    ['acquire', () => store.acquire(first)],
    ['join the queue', () => store.acquire(second)],
    ['subscribe', () => subscribe(store, second)],
    ['renew', () => store.renew([{ ...grant, ttlMs: TTL_MS }])],
    ['inspect', () => store.inspect(key)],
    ['release to a waiter', () => store.release(grant)],
    // Without waiters, a release uses different Redis commands.
    ['release', () => store.acquire({ ...lone, ttlMs: TTL_MS }).then(({ token }) => store.release({ ...lone, token }))],
    ['withdraw', () => store.withdraw(key, second.claim)],
    ['list', () => scanOnce(send, `${prefix}${key}`)],
  ]
  if (replicas > 0) tries.push(['wait for replicas', () => send('wait', '0', '1')])

  const failed: string[] = []
  const messages = new Set<string>()
  for (const [what, run] of tries) {
    try {
      await run()
    } catch (error) {
      failed.push(what)
      messages.add(messageOf(error))
    }
  }
  await remove([prefix + key, prefix + lone.key]).catch(() => {})
  const outcome = failed.length === 0 ? 'has sufficient permissions' : `cannot ${failed.join(', ')}`
  const advice = [...messages].join('; ')
  return finding('rights', `${await whoAmI(send)} ${outcome}`, ['G8', 'G13'], failed.length > 0 && problem(advice))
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
  const limit = AbortSignal.timeout(WATCH_MS)
  for await (const _ of store.watch(key, { claim, signal: limit })) return
  throw new Error(`no subscription within ${WATCH_MS / 1_000} s: check that the server and any proxy allow pub/sub`)
}

async function whoAmI(send: SendCommand): Promise<string> {
  try {
    return `user ${JSON.stringify(String(await send('acl', 'whoami')))}`
  } catch {
    return 'this user'
  }
}
