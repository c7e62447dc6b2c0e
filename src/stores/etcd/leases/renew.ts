// Renews leases in batches. Each held key names its holder's claim (request id), and expires with an "etcd lease", the
// server's own TTL object. A renewal usually keeps that etcd lease alive, and otherwise moves the key to another one.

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
  type TxnOp,
  type TxnResponse,
} from '../driver/wire.js'
import { forgetClaim, type StoreContext, takeEtcdLease } from './context.js'
import { type EtcdLease, earliestExpiryAtMs, isExpiryReliable, toTtlSeconds } from './lease-pool.js'
import { buildNames } from './names.js'
import { retireIfShared, type SharedLease, unregisterClaim } from './shared-leases.js'
import {
  encodeHeldClaim,
  FIRST_WAITER_ONLY,
  parseHolder,
  readSnapshot,
  runReadTxn,
  runTxn,
  whyLost,
} from './snapshot.js'

/** As many operations as a transaction may have by default (--max-txn-ops). */
const READS_PER_TXN_MAX = 128
const REQUEST_CONCURRENCY = 16
/** Each move is a nested transaction, whose operations count towards --max-txn-ops too. */
const MOVES_PER_TXN_MAX = 64
/** A renewal starts over if, for example, its key has moved to another etcd lease. */
const ATTEMPTS_MAX = 4

interface PendingRenewal {
  readonly lease: RenewRequest
  readonly index: number
  /** The etcd lease, if this process created it. */
  readonly etcdLease: EtcdLease | undefined
  /** Without `etcdLease`, the id of the key's etcd lease, once it has been read. */
  readonly attachedId: string | undefined
}

type InPlaceRenewal = PendingRenewal & { readonly etcdLease: EtcdLease }

interface KeyMove {
  readonly renewal: PendingRenewal
  /** The id of the key's current etcd lease. */
  readonly from: string
}

interface RetryNeeded {
  readonly is: 'again'
  readonly attachedId: string
}

/** Records a renewal's outcome, or queues the renewal for the next attempt. */
type SettleRenewal = (renewal: PendingRenewal, result: RenewOutcome | RetryNeeded) => void

export async function renew(
  context: StoreContext,
  leases: readonly RenewRequest[],
  deadline: Deadline,
): Promise<RenewOutcome[]> {
  const cause = new StoreError(`the key was changed ${ATTEMPTS_MAX} times during its renewal: try again`, {
    outcome: 'unknown',
  })
  const outcomes: RenewOutcome[] = leases.map(() => ({ is: 'unknown', cause }))
  let pending: PendingRenewal[] = leases.map((lease, index) => ({
    lease,
    index,
    etcdLease: context.heldClaims.get(lease.key, lease.claim)?.etcdLease,
    attachedId: undefined,
  }))

  // Several claims can share an etcd lease. If one claim has gone a whole ttl without a renewal, `revalidate`
  // considers that claim abandoned and stops the keep-alives of the etcd lease. A claim in this batch may be late, but
  // is not abandoned. So its renewal is recorded before `splitByRenewalMethod` calls `revalidate`.
  for (const { lease, etcdLease } of pending) {
    if (isShared(etcdLease) && lease.shares === true)
      context.sharedLeases.recordRenewal(etcdLease, lease.key, lease.claim)
  }

  for (let attempt = 1; pending.length > 0 && attempt <= ATTEMPTS_MAX; attempt++) {
    const { toKeepAlive, toMove } = splitByRenewalMethod(context, pending)
    const toRetry: PendingRenewal[] = []
    const settle: SettleRenewal = (renewal, result) => {
      if (result.is !== 'again') outcomes[renewal.index] = result
      else if (renewal.etcdLease?.id === result.attachedId) toRetry.push(renewal)
      else toRetry.push({ ...renewal, etcdLease: undefined, attachedId: result.attachedId })
    }
    await Promise.all([
      renewInPlace(context, toKeepAlive, deadline, settle),
      renewByMoving(context, toMove, deadline, settle),
    ])
    pending = toRetry
  }

  for (const [index, { key, claim }] of leases.entries()) {
    if (outcomes[index]?.is === 'lost') forgetClaim(context, key, claim)
  }
  return outcomes
}

function splitByRenewalMethod(
  context: StoreContext,
  pending: readonly PendingRenewal[],
): { toKeepAlive: InPlaceRenewal[]; toMove: PendingRenewal[] } {
  const currentLeases = new Set(pending.map(({ etcdLease }) => etcdLease))
  const isUsable = (etcdLease: EtcdLease) =>
    isShared(etcdLease)
      ? context.sharedLeases.revalidate(etcdLease)
      : context.leasePool.isFromCurrentRaftTerm(etcdLease)
  const usableLeases = new Set([...currentLeases].filter((etcdLease) => etcdLease !== undefined && isUsable(etcdLease)))

  const toKeepAlive: InPlaceRenewal[] = []
  const toMove: PendingRenewal[] = []
  for (const renewal of pending) {
    const { lease, etcdLease } = renewal
    const canStay =
      lease.last !== true &&
      etcdLease !== undefined &&
      usableLeases.has(etcdLease) &&
      etcdLease.ttlSeconds * 1_000 >= lease.ttlMs &&
      (etcdLease.sharedUsage === undefined || lease.shares === true)
    if (canStay) toKeepAlive.push({ ...renewal, etcdLease })
    else toMove.push(renewal)
  }
  return { toKeepAlive, toMove }
}

/**
 * Keeps the etcd leases alive, then checks that the keys are still attached to them. In the opposite order, a claim
 * could be withdrawn or revoked just after the check and still be reported as renewed.
 */
async function renewInPlace(
  context: StoreContext,
  toKeepAlive: readonly InPlaceRenewal[],
  deadline: Deadline,
  settle: SettleRenewal,
): Promise<void> {
  if (toKeepAlive.length === 0) return
  const sentAtMs = context.timeline.now()
  const needsKeepAlive = ({ lease, etcdLease }: InPlaceRenewal) =>
    etcdLease.sharedUsage === undefined || earliestExpiryAtMs(etcdLease) < sentAtMs + lease.ttlMs
  try {
    const dueLeases = [...new Set(toKeepAlive.filter(needsKeepAlive).map(({ etcdLease }) => etcdLease))]
    const expiredLeases = new Set(await context.leasePool.keepAllAlive(dueLeases, deadline))

    const holders = await readHolders(context, toKeepAlive, deadline)
    await mapConcurrently([...toKeepAlive.entries()], REQUEST_CONCURRENCY, async ([i, renewal]) => {
      const { lease, etcdLease } = renewal
      const attachedId = attachedIdIfHeld(holders[i]?.kv, lease.claim)
      if (attachedId === undefined) settle(renewal, await readLostOutcome(context, lease, deadline))
      // If the key is still attached to an etcd lease that the keep-alive reported as expired, the report came from a
      // former etcd leader. The renewal is then retried.
      else if (
        attachedId !== etcdLease.id ||
        expiredLeases.has(etcdLease) ||
        !isExpiryReliable(etcdLease, holders[i]?.header)
      )
        settle(renewal, { is: 'again', attachedId })
      else settle(renewal, renewedOutcome(lease, etcdLease, sentAtMs))
    })
  } catch (cause) {
    for (const renewal of toKeepAlive) settle(renewal, { is: 'unknown', cause })
  }
}

/**
 * Renews keys by attaching them to other etcd leases. These are the main reasons why a key cannot stay where it is:
 * - Its etcd lease is shorter than the requested ttl.
 * - Its etcd lease is retired, which means that it gets no more keep-alives.
 * - Its etcd lease was created under a former etcd leader, so a keep-alive cannot be trusted.
 * - This process does not know the etcd lease: another process acquired the key, or a response was lost.
 */
async function renewByMoving(
  context: StoreContext,
  toMove: readonly PendingRenewal[],
  deadline: Deadline,
  settle: SettleRenewal,
): Promise<void> {
  await mapConcurrently(splitIntoChunks(toMove, MOVES_PER_TXN_MAX), REQUEST_CONCURRENCY, async (batch) => {
    try {
      await moveBatch(context, batch, deadline, settle)
    } catch (cause) {
      for (const renewal of batch) settle(renewal, { is: 'unknown', cause })
    }
  })
}

async function moveBatch(
  context: StoreContext,
  batch: readonly PendingRenewal[],
  deadline: Deadline,
  settle: SettleRenewal,
): Promise<void> {
  const sentAtMs = context.timeline.now()

  // 1. Find the etcd lease to which each key is attached now.
  const toLookUp = batch.filter(({ etcdLease, attachedId }) => etcdLease === undefined && attachedId === undefined)
  const holders = await readHolders(context, toLookUp, deadline)
  const attachedIds = new Map(
    toLookUp.map((renewal, i) => [renewal, attachedIdIfHeld(holders[i]?.kv, renewal.lease.claim)]),
  )
  const movesByKey = new Map<string, KeyMove>()
  for (const renewal of batch) {
    const from = renewal.etcdLease?.id ?? renewal.attachedId ?? attachedIds.get(renewal)
    if (from === undefined) settle(renewal, await readLostOutcome(context, renewal.lease, deadline))
    // etcd refuses a transaction that writes a key twice, so a second renewal of the key waits for the next attempt.
    else if (movesByKey.has(renewal.lease.key)) settle(renewal, { is: 'again', attachedId: from })
    else movesByKey.set(renewal.lease.key, { renewal, from })
  }
  const moves = [...movesByKey.values()]
  if (moves.length === 0) return

  // 2. Get the new etcd leases.
  const targetTtlsMs = await Promise.all(moves.map((move) => chooseTargetTtlMs(context, move, deadline)))
  const targets = await Promise.all(
    moves.map(({ renewal: { lease } }, i) =>
      lease.last === true
        ? context.leasePool.create(toTtlSeconds(lease.ttlMs), deadline)
        : takeEtcdLease(context, { ...lease, ttlMs: targetTtlsMs[i] as number }, deadline),
    ),
  )

  // 3. Move the keys.
  const success = moves.map((move, i) => buildMoveTxn(context.prefix, move, targets[i]?.id))
  let reply: TxnResponse
  try {
    reply = await runTxn(context.gateway, 'a renewal', { success }, deadline)
  } catch (error) {
    for (const target of targets) retireIfShared(target)
    throw error
  }

  // 4. Record the moves that succeeded, and give back the etcd leases of the others.
  for (const [i, { renewal }] of moves.entries()) {
    const { key, claim } = renewal.lease
    const ttlMs = targetTtlsMs[i] as number
    const target = targets[i] as EtcdLease
    const moveReply = reply.responses?.[i]?.response_txn
    if (moveReply?.succeeded === true) {
      if (renewal.etcdLease !== undefined && renewal.etcdLease !== target)
        unregisterClaim(renewal.etcdLease, key, claim)
      context.heldClaims.set(key, claim, { etcdLease: target, ttlMs })
      if (isExpiryReliable(target, reply.header)) settle(renewal, renewedOutcome(renewal.lease, target, sentAtMs))
      else settle({ ...renewal, etcdLease: target }, { is: 'again', attachedId: target.id })
      continue
    }

    unregisterClaim(target, key, claim)
    context.leasePool.recycle(target, ttlMs)
    const [holderRead] = moveReply?.responses ?? []
    const attachedId = attachedIdIfHeld(holderRead?.response_range?.kvs?.[0], claim)
    if (attachedId === undefined) settle(renewal, await readLostOutcome(context, renewal.lease, deadline))
    else settle(renewal, { is: 'again', attachedId })
  }
}

/**
 * A move must not shorten a lease, and an etcd lease that this process does not know may outlast the requested ttl.
 * The exception is the holder's final renewal (`last`), which always gets the requested ttl.
 */
async function chooseTargetTtlMs(
  context: StoreContext,
  { renewal, from }: KeyMove,
  deadline: Deadline,
): Promise<number> {
  const { lease, etcdLease } = renewal
  return etcdLease === undefined && lease.last !== true
    ? Math.max(lease.ttlMs, await context.leasePool.readRemainingMs(from, deadline))
    : lease.ttlMs
}

function buildMoveTxn(prefix: string, { renewal: { lease }, from }: KeyMove, targetId: string | undefined): TxnOp {
  const { held } = buildNames(prefix, lease.key)
  const value = encodeHeldClaim(lease.claim)
  const compare = [hasValue(held, value), isAttachedToLease(held, from)]
  return nestedTxn({ compare, success: [put(held, value, targetId)], failure: [get({ key: held })] })
}

/** The ttl of the result is measured from `sentAtMs`, and is at least the requested ttl. */
const renewedOutcome = ({ ttlMs }: RenewRequest, etcdLease: EtcdLease, sentAtMs: number): RenewOutcome => ({
  is: 'renewed',
  ttlMs: Math.max(ttlMs, Math.floor(earliestExpiryAtMs(etcdLease) - sentAtMs)),
})

const isShared = (etcdLease: EtcdLease | undefined): etcdLease is SharedLease => etcdLease?.sharedUsage !== undefined

export async function renewOne(context: StoreContext, lease: RenewRequest, deadline: Deadline): Promise<RenewOutcome> {
  const [outcome] = await renew(context, [lease], deadline)
  if (outcome?.is === 'unknown') throw outcome.cause
  return outcome as RenewOutcome
}

function attachedIdIfHeld(kv: KeyValue | undefined, claim: string): string | undefined {
  const held = parseHolder(kv)
  return held?.claim === claim && !held.revoked ? held.kv.lease : undefined
}

async function readHolders(
  context: StoreContext,
  pending: readonly PendingRenewal[],
  deadline: Deadline,
): Promise<{ readonly kv: KeyValue | undefined; readonly header: ResponseHeader | undefined }[]> {
  const keys = pending.map(({ lease }) => lease.key)
  const holders: Awaited<ReturnType<typeof readHolders>> = []
  for (const batch of splitIntoChunks(keys, READS_PER_TXN_MAX)) {
    const reads = batch.map((key) => get({ key: buildNames(context.prefix, key).held }))
    const { header, responses = [] } = await runReadTxn(context.gateway, 'a renewal', reads, deadline)
    for (const i of batch.keys()) holders.push({ kv: responses[i]?.response_range?.kvs?.[0], header })
  }
  return holders
}

async function readLostOutcome(
  context: StoreContext,
  { key, claim }: RenewRequest,
  deadline: Deadline,
): Promise<RenewOutcome> {
  const snapshot = await readSnapshot(
    context.gateway,
    buildNames(context.prefix, key),
    claim,
    deadline,
    FIRST_WAITER_ONLY,
  )
  return { is: 'lost', reason: whyLost(snapshot, claim) }
}
