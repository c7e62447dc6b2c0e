// Writes a grant (the proof of holding a lease) into an HTTP header, and reads it back. The value is a structured-field
// dictionary (RFC 9651):
//
//   Fencing-Grant: token="1764543210123456", key="invoice%3A42", claim="sha256-N3t…"
//
// The token is a string, because RFC 9651 allows only 15 digits in an integer. The key is percent-encoded, because RFC
// 9651 allows only ASCII in a string.
//
// The claim is the random id of the holder's request, and is enough to renew or release the lease. Headers end up in
// logs, so by default only its digest is sent. That suffices for a fence, which only compares claims for equality.

import { InvalidArgumentError } from '../core/errors.js'
import { checkGrant } from '../fence/fence.js'
import { sha256 } from '../idempotency/sha256.js'
import type { Grant } from '../protocol/contract.js'

/** The default name of the header. */
export const GRANT_HEADER = 'Fencing-Grant'

/**
 * Matches one `name="text"`, followed by the end or by a comma and more text. It captures the name, and then either the
 * quoted text (printable ASCII without `"` and `\`) or an unquoted value, as in `n=5` or `flag=?1`, which is ignored.
 */
const DICTIONARY_MEMBER =
  /^([a-z*][a-z0-9_.*-]*)=(?:"([\x20\x21\x23-\x5b\x5d-\x7e]*)"|(\?[01]|[\w.:/+-]+))[\t ]*(?:,[\t ]*(?=\S)|$)/
const TOKEN_DIGITS = /^[1-9]\d{0,15}$/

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
  const claimText = claim === 'full' ? `full-${grant.claim}` : `sha256-${sha256(grant.claim)}`
  return `token="${grant.token}", key="${percentEncode(grant.key)}", claim="${percentEncode(claimText)}"`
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
  const members = parseQuotedMembers(value)
  const token = members.get('token') ?? ''
  const grant = {
    key: percentDecodeOrThrow(members.get('key'), value),
    token: Number(token),
    claim: percentDecodeOrThrow(members.get('claim'), value),
  }
  if (!TOKEN_DIGITS.test(token)) throw malformedGrantError(value)

  const claim = grant.claim.startsWith('full-') ? grant.claim.slice('full-'.length) : grant.claim
  const received: Grant = { ...grant, claim, holder: '' }
  checkGrant(received)
  return received
}

function parseQuotedMembers(headerValue: string): Map<string, string> {
  const members = new Map<string, string>()
  let unparsed = headerValue.trim()
  while (unparsed !== '') {
    const member = DICTIONARY_MEMBER.exec(unparsed)
    if (member === null) throw malformedGrantError(headerValue)
    const [matchedText, name = '', quotedText] = member
    if (members.has(name)) throw malformedGrantError(headerValue) // a repeated member is ambiguous
    if (quotedText !== undefined) members.set(name, quotedText)
    unparsed = unparsed.slice(matchedText.length)
  }
  return members
}

const malformedGrantError = (headerValue: string) =>
  new InvalidArgumentError('grant', headerValue, 'must have the form token="7", key="invoice%3A42", claim="sha256-..."')

const percentEncode = (text: string): string =>
  encodeURIComponent(text).replaceAll(/[!'()*]/g, (char) => `%${char.charCodeAt(0).toString(16).toUpperCase()}`)

function percentDecodeOrThrow(text: string | undefined, headerValue: string): string {
  if (text === undefined) throw malformedGrantError(headerValue)
  try {
    return decodeURIComponent(text)
  } catch {
    throw malformedGrantError(headerValue)
  }
}
