// Revokes a lease. The key is attached to an "etcd lease", the server's own ttl object, and the holder renews by
// sending keep-alives for that etcd lease. A revocation marks the key as revoked and moves the key to a new etcd lease,
// which those keep-alives do not reach. The new etcd lease gets the remaining time of the old etcd lease. With less
// time, a second holder could get the key while the first is still working (guarantee G1).
//
// With `force`, the key is deleted at once instead.

import { StoreError } from '../../../core/errors.js'
import type { LeaseRecord } from '../../../protocol/contract.js'
import type { Deadline } from '../driver/deadline.js'
import { del, isModifiedAt, put } from '../driver/wire.js'
import { type Context, retentionOf } from './context.js'
import { asRevoked, read, recordOf, run } from './key.js'
import { secondsOf } from './lease-pool.js'
import { namesOf } from './names.js'

const TRIES = 10

/** Returns the record before the revocation, or null if the key was free. */
export async function revoke(
  context: Context,
  key: string,
  force: boolean,
  deadline: Deadline,
): Promise<LeaseRecord | null> {
  const { gateway, pool, clock, prefix } = context
  const names = namesOf(prefix, key)
  for (let attempt = 1; attempt <= TRIES; attempt++) {
    const snapshot = await read(gateway, names, '', deadline)
    if (snapshot.held === undefined) return null
    const { claim, kv } = snapshot.held
    const left = await pool.timeToLive(kv.lease ?? '0', deadline)
    const { leftMs } = left
    if (leftMs === 0) continue // The lease is about to expire.
    const record = recordOf(key, snapshot, left, clock.wallMs())
    if (snapshot.held.revoked && !force) return record
    const success = force
      ? await forced()
      : [put(names.held, asRevoked(claim), (await pool.grant(secondsOf(leftMs), deadline)).id)]
    const compare = [isModifiedAt(names.held, kv.mod_revision ?? '0')]
    const answer = await run(gateway, 'a revocation', { compare, success }, deadline)
    if (answer.succeeded === true) return record

    async function forced() {
      const retained = await pool.retain(retentionOf(context, snapshot.grant?.value.ttlMs), deadline)
      return [
        del({ key: names.held }),
        put(names.last, claim, retained.id),
        put(names.ended(claim), 'revoked', retained.id),
      ]
    }
  }
  throw new StoreError(`"${key}" changed holders ${TRIES} times during the call, so nothing was revoked: try again`, {
    outcome: 'none',
  })
}
