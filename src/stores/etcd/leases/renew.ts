// Renews leases in batches. Each held key is attached to an "etcd lease", the server's own ttl object. A renewal first
// sends keep-alives for the etcd leases, and then reads whether each key is still attached. In the opposite order, a
// claim could be withdrawn or revoked just after the read and still be reported as renewed.

import { StoreError } from '../../../core/errors.js'
import { splitIntoChunks } from '../../../core/lists.js'
import type { RenewOutcome, RenewRequest } from '../../../protocol/contract.js'
import { mapConcurrently } from '../../shared/versioned/parallel.js'
import type { Deadline } from '../driver/deadline.js'
import {
  get,
  hasValue,
  isAttachedToLease,
  type KeyValue,
  nestedTxn,
  put,
  type ResponseHeader,
  type TxnResponse,
} from '../driver/wire.js'
import { forgetClaim, type StoreContext, takeEtcdLease } from './context.js'
import { type EtcdLease, earliestExpiryAtMs, isExpiryReliable, toTtlSeconds } from './lease-pool.js'
import { buildNames } from './names.js'
import { retireIfShared, type SharedLease, unregisterClaim } from './shared-leases.js'
import { encodeHeldClaim, parseHolder, readSnapshot, runReadTxn, runTxn, whyLost } from './snapshot.js'

/** As many operations as a transaction may have by default (--max-txn-ops). */
const READ_AT_ONCE = 128
const REQUESTS_AT_ONCE = 16
/** Each move is a nested transaction, whose operations count towards --max-txn-ops too. */
const MOVED_AT_ONCE = 64
/** The maximum number of attempts. A renewal starts over if, for example, its key has moved to another etcd lease. */
const TRIES = 4

/** An unfinished renewal, with the etcd lease to which its key was last known to be attached. */
interface Pending {
  readonly lease: RenewRequest
  readonly index: number
  /** The etcd lease, if this process created it. */
  readonly etcdLease: EtcdLease | undefined
  /** The id of an etcd lease from another process, once it has been read. */
  readonly id: string | undefined
}

type Staying = Pending & { readonly etcdLease: EtcdLease }

interface Moving {
  readonly renewal: Pending
  readonly from: string
}

/** The renewal must be retried. The key is attached to the etcd lease `id`. */
interface Again {
  readonly is: 'again'
  readonly id: string
}

type Settle = (renewal: Pending, result: RenewOutcome | Again) => void

export async function renew(
  context: StoreContext,
  leases: readonly RenewRequest[],
  deadline: Deadline,
): Promise<RenewOutcome[]> {
  const cause = new StoreError(`the key was changed ${TRIES} times during its renewal: try again`, {
    outcome: 'unknown',
  })
  const outcomes: RenewOutcome[] = leases.map(() => ({ is: 'unknown', cause }))
  let pending: Pending[] = leases.map((lease, index) => ({
    lease,
    index,
    etcdLease: context.heldClaims.get(lease.key, lease.claim)?.etcdLease,
    id: undefined,
  }))
  // Several claims can share an etcd lease. If one claim has gone a whole ttl without a renewal, `isUsable` below
  // considers that claim abandoned and stops the keep-alives of the etcd lease. A claim in this batch may be late, but
  // is not abandoned. So its renewal is recorded before `isUsable` runs.
  for (const { lease, etcdLease } of pending) {
    if (isShared(etcdLease) && lease.shares === true)
      context.sharedLeases.recordRenewal(etcdLease, lease.key, lease.claim)
  }
  for (let attempt = 1; pending.length > 0 && attempt <= TRIES; attempt++) {
    const used = new Set(pending.map(({ etcdLease }) => etcdLease))
    const isUsable = (etcdLease: EtcdLease) =>
      isShared(etcdLease)
        ? context.sharedLeases.revalidate(etcdLease)
        : context.leasePool.isFromCurrentRaftTerm(etcdLease)
    const usable = new Set([...used].filter((etcdLease) => etcdLease !== undefined && isUsable(etcdLease)))
    const staying: Staying[] = []
    const going: Pending[] = []
    for (const renewal of pending) {
      const { lease, etcdLease } = renewal
      const stays =
        lease.last !== true &&
        etcdLease !== undefined &&
        usable.has(etcdLease) &&
        etcdLease.ttlSeconds * 1_000 >= lease.ttlMs &&
        (etcdLease.sharedUsage === undefined || lease.shares === true)
      if (stays) staying.push({ ...renewal, etcdLease })
      else going.push(renewal)
    }
    const again: Pending[] = []
    const settle: Settle = (renewal, result) => {
      if (result.is !== 'again') outcomes[renewal.index] = result
      else
        again.push(renewal.etcdLease?.id === result.id ? renewal : { ...renewal, etcdLease: undefined, id: result.id })
    }
    await Promise.all([keepAlive(context, staying, deadline, settle), move(context, going, deadline, settle)])
    pending = again
  }
  for (const [index, { key, claim }] of leases.entries()) {
    if (outcomes[index]?.is === 'lost') forgetClaim(context, key, claim)
  }
  return outcomes
}

/** Keeps the etcd leases alive, then checks that the keys are still attached to them. */
async function keepAlive(
  context: StoreContext,
  staying: readonly Staying[],
  deadline: Deadline,
  settle: Settle,
): Promise<void> {
  if (staying.length === 0) return
  const sentMs = context.timeline.now()
  const isDue = ({ lease, etcdLease }: Staying) =>
    etcdLease.sharedUsage === undefined || earliestExpiryAtMs(etcdLease) < sentMs + lease.ttlMs
  try {
    const due = [...new Set(staying.filter(isDue).map(({ etcdLease }) => etcdLease))]
    const gone = new Set(await context.leasePool.keepAllAlive(due, deadline))
    const now = await readHolders(context, staying, deadline)
    await mapConcurrently([...staying.entries()], REQUESTS_AT_ONCE, async ([i, renewal]) => {
      const { lease, etcdLease } = renewal
      const attachedId = etcdLeaseIdOf(now[i]?.kv, lease.claim)
      if (attachedId === undefined) settle(renewal, await lost(context, lease, deadline))
      // `gone` has the etcd leases that the keep-alive reported as expired. If the key is still attached to such an
      // etcd lease, the report came from a former etcd leader. The renewal is then retried.
      else if (attachedId !== etcdLease.id || gone.has(etcdLease) || !isExpiryReliable(etcdLease, now[i]?.header))
        settle(renewal, { is: 'again', id: attachedId })
      else settle(renewal, renewed(lease, etcdLease, sentMs))
    })
  } catch (cause) {
    for (const renewal of staying) settle(renewal, { is: 'unknown', cause })
  }
}

/**
 * Renews keys by attaching them to other etcd leases. These are the main reasons why a key cannot stay where it is:
 * - Its etcd lease is shorter than the requested ttl.
 * - Its etcd lease is retired, which means that it gets no more keep-alives.
 * - Its etcd lease was created under a former etcd leader, so a keep-alive cannot be trusted.
 * - This process does not know the etcd lease: another process acquired the key, or a response was lost.
 */
async function move(
  context: StoreContext,
  going: readonly Pending[],
  deadline: Deadline,
  settle: Settle,
): Promise<void> {
  await mapConcurrently(splitIntoChunks(going, MOVED_AT_ONCE), REQUESTS_AT_ONCE, async (part) => {
    try {
      await movePart(context, part, deadline, settle)
    } catch (cause) {
      for (const renewal of part) settle(renewal, { is: 'unknown', cause })
    }
  })
}

async function movePart(
  context: StoreContext,
  part: readonly Pending[],
  deadline: Deadline,
  settle: Settle,
): Promise<void> {
  const sentMs = context.timeline.now()
  const unknown = part.filter(({ etcdLease, id }) => etcdLease === undefined && id === undefined)
  const found = await readHolders(context, unknown, deadline)
  const known = new Map(unknown.map((renewal, i) => [renewal, etcdLeaseIdOf(found[i]?.kv, renewal.lease.claim)]))
  const moving = new Map<string, Moving>()
  for (const renewal of part) {
    const from = renewal.etcdLease?.id ?? renewal.id ?? known.get(renewal)
    if (from === undefined) settle(renewal, await lost(context, renewal.lease, deadline))
    // etcd refuses a transaction that writes a key twice, so a second renewal of the key waits for the next attempt.
    else if (moving.has(renewal.lease.key)) settle(renewal, { is: 'again', id: from })
    else moving.set(renewal.lease.key, { renewal, from })
  }
  const moves = [...moving.values()]
  if (moves.length === 0) return
  // If this process does not know the key's current etcd lease, that etcd lease may have more time left than the
  // requested ttl. A move must not shorten a lease, so the new etcd lease gets the longer of the two times. The
  // exception is the holder's final renewal (`last`), which always gets the requested ttl.
  const ttls = await Promise.all(
    moves.map(async ({ renewal: { lease, etcdLease }, from }) =>
      etcdLease === undefined && lease.last !== true
        ? Math.max(lease.ttlMs, await context.leasePool.readRemainingMs(from, deadline))
        : lease.ttlMs,
    ),
  )
  const targets = await Promise.all(
    moves.map(({ renewal: { lease } }, i) =>
      lease.last === true
        ? context.leasePool.create(toTtlSeconds(lease.ttlMs), deadline)
        : takeEtcdLease(context, { ...lease, ttlMs: ttls[i] as number }, deadline),
    ),
  )
  const success = moves.map(({ renewal: { lease }, from }, i) => {
    const { held } = buildNames(context.prefix, lease.key)
    const value = encodeHeldClaim(lease.claim)
    const compare = [hasValue(held, value), isAttachedToLease(held, from)]
    return nestedTxn({ compare, success: [put(held, value, targets[i]?.id)], failure: [get({ key: held })] })
  })
  let answer: TxnResponse
  try {
    answer = await runTxn(context.gateway, 'a renewal', { success }, deadline)
  } catch (error) {
    for (const target of targets) retireIfShared(target)
    throw error
  }
  for (const [i, { renewal }] of moves.entries()) {
    const { key, claim } = renewal.lease
    const ttlMs = ttls[i] as number
    const target = targets[i] as EtcdLease
    const inner = answer.responses?.[i]?.response_txn
    if (inner?.succeeded === true) {
      if (renewal.etcdLease !== undefined && renewal.etcdLease !== target)
        unregisterClaim(renewal.etcdLease, key, claim)
      context.heldClaims.set(key, claim, { etcdLease: target, ttlMs })
      if (isExpiryReliable(target, answer.header)) settle(renewal, renewed(renewal.lease, target, sentMs))
      else settle({ ...renewal, etcdLease: target }, { is: 'again', id: target.id })
      continue
    }
    unregisterClaim(target, key, claim)
    context.leasePool.recycle(target, ttlMs)
    const attachedId = etcdLeaseIdOf(inner?.responses?.[0]?.response_range?.kvs?.[0], claim)
    settle(
      renewal,
      attachedId === undefined ? await lost(context, renewal.lease, deadline) : { is: 'again', id: attachedId },
    )
  }
}

/** Builds the result of a renewal. Its ttl is measured from `sentMs`, and is at least the requested ttl. */
const renewed = ({ ttlMs }: RenewRequest, etcdLease: EtcdLease, sentMs: number): RenewOutcome => ({
  is: 'renewed',
  ttlMs: Math.max(ttlMs, Math.floor(earliestExpiryAtMs(etcdLease) - sentMs)),
})

const isShared = (etcdLease: EtcdLease | undefined): etcdLease is SharedLease => etcdLease?.sharedUsage !== undefined

export async function renewOne(context: StoreContext, lease: RenewRequest, deadline: Deadline): Promise<RenewOutcome> {
  const [outcome] = await renew(context, [lease], deadline)
  if (outcome?.is === 'unknown') throw outcome.cause
  return outcome as RenewOutcome
}

/** The id of the key's etcd lease, if this claim holds the key and is not revoked. */
function etcdLeaseIdOf(kv: KeyValue | undefined, claim: string): string | undefined {
  const held = parseHolder(kv)
  return held?.claim === claim && !held.revoked ? held.kv.lease : undefined
}

/** Reads the holder's entry of each key, with the header of the response that contained it. */
async function readHolders(
  context: StoreContext,
  pending: readonly Pending[],
  deadline: Deadline,
): Promise<{ readonly kv: KeyValue | undefined; readonly header: ResponseHeader | undefined }[]> {
  const keys = pending.map(({ lease }) => lease.key)
  const found: Awaited<ReturnType<typeof readHolders>> = []
  for (const part of splitIntoChunks(keys, READ_AT_ONCE)) {
    const success = part.map((key) => get({ key: buildNames(context.prefix, key).held }))
    const { header, responses = [] } = await runReadTxn(context.gateway, 'a renewal', success, deadline)
    for (const i of part.keys()) found.push({ kv: responses[i]?.response_range?.kvs?.[0], header })
  }
  return found
}

async function lost(context: StoreContext, { key, claim }: RenewRequest, deadline: Deadline): Promise<RenewOutcome> {
  const snapshot = await readSnapshot(context.gateway, buildNames(context.prefix, key), claim, deadline, 1)
  return { is: 'lost', reason: whyLost(snapshot, claim) }
}
