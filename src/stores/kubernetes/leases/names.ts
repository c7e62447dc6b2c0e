// Maps keys to Lease names one-to-one. A key that is a valid name stays as it is, so that other leader election
// clients, such as client-go, can use the same Lease. Other keys are escaped with `-` and two hexadecimal digits per
// byte: `a:b` becomes `holdfast-k-a-3ab`. A key is hashed if its escaped form is too long.

import { InvalidArgumentError } from '../../../core/errors.js'
import { sha256 } from '../../../idempotency/sha256.js'
import { unescapeKey } from '../../shared/escaped-keys.js'

const NAME_LENGTH_MAX = 253
const DNS_SUBDOMAIN = /^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$/
const RESERVED_PREFIX = 'holdfast-'
const ESCAPED_PREFIX = `${RESERVED_PREFIX}k-`
const HASHED_PREFIX = `${RESERVED_PREFIX}h-`

const DNS_LABEL = /^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$/

export function checkNamespace(namespace: unknown): asserts namespace is string {
  if (typeof namespace === 'string' && DNS_LABEL.test(namespace)) return
  const expected = 'must be a namespace name of at most 63 lowercase letters, digits and hyphens'
  throw new InvalidArgumentError('namespace', namespace, expected)
}

const encoder = new TextEncoder()

export function toLeaseName(key: string): string {
  if (key.length <= NAME_LENGTH_MAX && DNS_SUBDOMAIN.test(key) && !key.startsWith(RESERVED_PREFIX)) return key

  let name = ESCAPED_PREFIX
  for (const byte of encoder.encode(key)) {
    const character = String.fromCharCode(byte)
    name += /[a-z0-9]/.test(character) ? character : `-${byte.toString(16).padStart(2, '0')}`
  }
  return name.length <= NAME_LENGTH_MAX ? name : `${HASHED_PREFIX}${sha256(key)}`
}

export const isHashedName = (name: string): boolean => name.startsWith(HASHED_PREFIX)

/** The inverse of `toLeaseName`. Returns undefined for a hash, and for a name that no key maps to. */
export function fromLeaseName(name: string): string | undefined {
  if (!name.startsWith(RESERVED_PREFIX)) return name
  if (!name.startsWith(ESCAPED_PREFIX)) return undefined
  const key = unescapeKey(name.slice(ESCAPED_PREFIX.length), '-')
  return key !== undefined && toLeaseName(key) === name ? key : undefined
}
