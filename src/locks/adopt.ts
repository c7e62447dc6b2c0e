// A lease can move between processes: `lease.detach()` returns it as plain data (a grant), and `adopt` turns that grant
// back into a lease. The lease may have expired or been revoked on the way, so `adopt` first renews it in the store.

import { markAdopted } from '../core/adopted-grants.js'
import { leaseAsGrantHint, notAStringHint } from '../core/checks.js'
import { ClosedError, InvalidArgumentError, LeaseLostError, StoreError } from '../core/errors.js'
import { checkHolder, checkKey } from '../core/keys.js'
import type { CallOptions, Grant } from '../protocol/contract.js'
import { type Acquisition, Claim } from './claim.js'
import type { LocksContext } from './context.js'
import { LeaseHandle } from './lease-handle.js'
import { checkLimit, type LeaseSettings } from './options.js'

export async function adopt(context: LocksContext, grant: Grant, settings: LeaseSettings): Promise<LeaseHandle> {
  const { timeline, store, caller, releases, prefix } = context
  checkGrant(grant, prefix)
  // `limit` is the number of concurrent holders that the key allows.
  const limit = checkLimit('grant.limit', grant.limit, store)
  if (settings.limit > 1 && settings.limit !== limit)
    throw new InvalidArgumentError(
      'limit',
      settings.limit,
      `must match the grant's limit (${limit}): adopt cannot change it`,
    )
  if (context.closing) throw new ClosedError()
  settings.signal?.throwIfAborted()

  const key = grant.key.slice(prefix.length)
  const { holder, token } = grant
  const claim = new Claim(grant.claim)
  let sentMs = 0
  const sendRenewal = (call: CallOptions, nowMs: number) => {
    sentMs = nowMs
    return store.renew([{ key: prefix + key, claim: claim.id, ttlMs: settings.ttlMs, shares: settings.shares }], call)
  }
  // This `limit` is the concurrency limiter for requests about existing leases.
  const callOptions = { limit: releases, lateMs: settings.lateMs, awaitsLate: true }
  const [renewal] = await caller.run('a renewal', settings.callTimeoutMs, sendRenewal, callOptions)

  if (context.closing) throw new ClosedError()
  if (renewal?.is === 'lost') throw new LeaseLostError(key, token, renewal.reason)
  if (renewal?.is !== 'renewed') {
    const message = 'the store could not confirm the renewal of the lease; call adopt again'
    throw new StoreError(message, { outcome: 'unknown', cause: renewal?.cause })
  }

  const ttlMs = Math.min(settings.ttlMs, renewal.ttlMs)
  const acquisition: Acquisition = { is: 'granted', claim, holder, token, sentMs, receivedMs: timeline.now(), ttlMs }
  const lease = new LeaseHandle(context, undefined, key, { ...settings, limit }, acquisition)
  lease.assertHeld()
  for (const eachGrant of [grant, lease.grant]) markAdopted(eachGrant)
  return lease
}

function checkGrant(grant: unknown, prefix: string): asserts grant is Grant {
  if (typeof grant !== 'object' || grant === null)
    throw new InvalidArgumentError('grant', grant, 'must be a grant: { key, token, claim, holder }')
  const { key, token, claim, holder } = grant as Partial<Grant>

  checkKey('grant.key', key)
  if (!key.startsWith(prefix))
    throw new InvalidArgumentError(
      'grant.key',
      key,
      `must start with this client's prefix ${JSON.stringify(prefix)}${leaseAsGrantHint(grant)}`,
    )
  if (key === prefix) throw new InvalidArgumentError('grant.key', key, "must contain a key after this client's prefix")

  if (!Number.isSafeInteger(token))
    throw new InvalidArgumentError('grant.token', token, `must be a safe integer${notAStringHint(token)}`)
  if (typeof claim !== 'string' || claim === '')
    throw new InvalidArgumentError('grant.claim', claim, `must be a non-empty string${leaseAsGrantHint(grant)}`)
  checkHolder(holder)
}
