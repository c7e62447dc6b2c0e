// Writes a grant into an HTTP header and reads it back. The value is a structured-field dictionary (RFC 9651):
//
//   Fencing-Grant: token="1764543210123456", key="invoice%3A42", claim="sha256-N3t…"
//
// The token is a string, because RFC 9651 allows only 15 digits in an integer. The key is percent-encoded, because RFC
// 9651 allows only ASCII in a string.
//
// Headers end up in logs, and the claim is enough to renew or release the lease. So the header carries only a digest of
// the claim. A fence only compares claims for equality, and a digest serves that purpose.

import { InvalidArgumentError } from '../core/errors.js'
import { checkGrant } from '../fence/fence.js'
import { sha256 } from '../idempotency/sha256.js'
import type { Grant } from '../protocol/contract.js'

/** The default name of the header. */
export const GRANT_HEADER = 'Fencing-Grant'

/** How the claim is sent: as its digest, or in full. */
export type ClaimForm = 'digest' | 'full'

/**
 * Returns the header value for a grant. By default the value contains a digest of the claim.
 *
 * Suppose a holder writes through an HTTP server, and also writes directly to the database with `lease.grant`. If both
 * writes pass the same fence, the fence sees the digest in one write and the claim in the other. It treats them as two
 * different holders and rejects the second write. To avoid that, pass `'full'`, which sends the claim itself. Use
 * `'full'` only on a trusted connection.
 *
 * Throws InvalidArgumentError if the grant is invalid or has a `limit` above 1. Such a limit allows several holders at
 * once, but a fence admits only the holder with the highest token.
 *
 * @example
 * ```ts
 * const value = formatGrant(grant) // token="7", key="reports%2Fdaily", claim="sha256-…"
 * ```
 */
export function formatGrant(grant: Grant, claim: ClaimForm = 'digest'): string {
  checkGrant(grant)
  const sent = claim === 'full' ? `full-${grant.claim}` : `sha256-${sha256(grant.claim)}`
  return `token="${grant.token}", key="${encode(grant.key)}", claim="${encode(sent)}"`
}

/**
 * Parses a header value into a grant. The grant's `claim` is a digest (`sha256-…`), unless the sender chose the form
 * `'full'`. The grant's `holder` is empty.
 *
 * Throws InvalidArgumentError for a malformed value.
 *
 * @example
 * ```ts
 * const received = parseGrant('token="7", key="reports%2Fdaily", claim="sha256-abc"')
 * ```
 */
export function parseGrant(value: string): Grant {
  const members = new Map<string, string>()
  let rest = value.trim()
  while (rest !== '') {
    const member =
      /^([a-z*][a-z0-9_.*-]*)=(?:"([\x20\x21\x23-\x5b\x5d-\x7e]*)"|(\?[01]|[\w.:/+-]+))[\t ]*(?:,[\t ]*(?=\S)|$)/.exec(
        rest,
      )
    if (member === null) throw malformed(value)
    const [all, name = '', text] = member
    if (members.has(name)) throw malformed(value) // a repeated member is ambiguous
    if (text !== undefined) members.set(name, text)
    rest = rest.slice(all.length)
  }
  const token = members.get('token') ?? ''
  const grant = {
    key: decode(members.get('key'), value),
    token: Number(token),
    claim: decode(members.get('claim'), value),
  }
  if (!/^[1-9]\d{0,15}$/.test(token)) throw malformed(value)
  const claim = grant.claim.startsWith('full-') ? grant.claim.slice(5) : grant.claim
  const received: Grant = { ...grant, claim, holder: '' }
  checkGrant(received)
  return received
}

const malformed = (value: string) =>
  new InvalidArgumentError('grant', value, 'must have the form token="7", key="invoice%3A42", claim="sha256-..."')

/** Percent-encodes everything except letters, digits and -._~ */
const encode = (text: string): string =>
  encodeURIComponent(text).replaceAll(/[!'()*]/g, (char) => `%${char.charCodeAt(0).toString(16).toUpperCase()}`)

function decode(text: string | undefined, value: string): string {
  if (text === undefined) throw malformed(value)
  try {
    return decodeURIComponent(text)
  } catch {
    throw malformed(value)
  }
}
