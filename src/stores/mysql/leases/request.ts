// Encodes batches for the lease store's stored procedures. A batch is a JSON array with an array for each request:
//
//   index          0     1       2       3          4             5          6            7      8
//   acquire        key   claim   ttlMs   pollMs     holderIndex  [replaces   tokenFloor   meta  [limit]]
//   renew          key   claim   ttlMs  [isLast]
//   release, poll  key   claim
//
// Fields in brackets are optional. Strings are sent as hex digits, so that neither the connection's character set nor
// its sql_mode can change them.
import { InvalidArgumentError } from '../../../core/errors.js'
import type { AcquireRequest, RenewRequest } from '../../../protocol/contract.js'

/** The procedures in sql/ read the fields by these indexes, so the encoders below must match. */
export const FIELD_INDEX = {
  key: 0,
  claim: 1,
  ttlMs: 2,
  isLast: 3,
  pollMs: 3,
  holderIndex: 4,
  replaces: 5,
  tokenFloor: 6,
  meta: 7,
  limit: 8,
} as const

/** The size of the `claim` column. */
const CLAIM_BYTES_MAX = 255

type BatchValues = [requests: string, batchSize: number]

const toHex = (text: string): string => Buffer.from(text, 'utf8').toString('hex')

export function checkClaim(claim: string): void {
  // A UTF-16 code unit takes at most three bytes, so a short claim need not be measured.
  if (claim.length * 3 <= CLAIM_BYTES_MAX || Buffer.byteLength(claim) <= CLAIM_BYTES_MAX) return
  throw new InvalidArgumentError('claim', claim, `must be at most ${CLAIM_BYTES_MAX} bytes of UTF-8`)
}

/** Most requests have the same holder, so the names are sent once, and each request has an index. */
export function encodeAcquires(requests: readonly AcquireRequest[]): [...BatchValues, holders: string] {
  const holderIndexes = new Map<string, number>()
  const batch = requests.map((request) => {
    const { key, claim, holder, ttlMs, queue, replaces = '', tokenFloor = 0, meta = null, limit = 1 } = request
    const holderIndex = holderIndexes.get(holder) ?? holderIndexes.size
    holderIndexes.set(holder, holderIndex)

    const fields: (string | number)[] = [toHex(key), toHex(claim), ttlMs, queue?.pollMs ?? 0, holderIndex]
    if (replaces !== '' || tokenFloor > 0 || meta !== null || limit > 1) {
      fields.push(toHex(replaces), tokenFloor, meta === null ? '' : toHex(JSON.stringify(meta)))
    }
    if (limit > 1) fields.push(limit)
    return fields
  })

  return [JSON.stringify(batch), batch.length, JSON.stringify([...holderIndexes.keys()].map(toHex))]
}

export const encodeRenewals = (leases: readonly RenewRequest[]): BatchValues => [
  JSON.stringify(leases.map(({ key, claim, ttlMs, last }) => [toHex(key), toHex(claim), ttlMs, ...(last ? [1] : [])])),
  leases.length,
]

export const encodeKeyClaims = (claims: readonly { key: string; claim: string }[]): BatchValues => [
  JSON.stringify(claims.map(({ key, claim }) => [toHex(key), toHex(claim)])),
  claims.length,
]
