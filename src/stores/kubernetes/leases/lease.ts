// Converts between the state of a key (its record) and a Lease object. Other leader election clients (electors), such
// as client-go, may use the same Lease. Holder and expiry are in `spec`, which all electors read. The rest of the
// record is in one annotation. `spec.holderIdentity` is `<holder>_<claim>`, where the claim is the id of the request
// that was granted the lease. Both the identity and the claim are empty after a release.
//
// When client-go takes over a Lease, it leaves the annotation unchanged. The annotation then still describes the
// previous holder. So each field that describes a holder is stored with that holder's `holderIdentity`. The field is
// ignored if `spec` has a different identity.
import { StoreError } from '../../../core/errors.js'
import type { Json } from '../../../protocol/contract.js'
import type { RecordSnapshot, StoredRecord, WriteKind } from '../../shared/versioned/backend.js'
import type { KubernetesLease, KubernetesLeaseSpec } from '../driver/client.js'
import { fromMicroTime, toMicroTime } from './micro-time.js'
import { fromLeaseName, isHashedName, toLeaseName } from './names.js'

export interface LeaseSnapshot extends RecordSnapshot {
  readonly lease: KubernetesLease
  /** The number of grants since the Lease was created, by any elector. */
  readonly transitions: number
}

const RECORD_ANNOTATION = 'holdfast/record'
/** Stores the key if it differs from the Lease's name. */
const KEY_ANNOTATION = 'holdfast/key'
/**
 * `leaseTransitions` counts grants. Before that count overflows, the store lowers it and adds the difference to this
 * annotation. The true number of grants is the sum of the annotation and `leaseTransitions`.
 */
const CARRIED_ANNOTATION = 'holdfast/carried-transitions'
/**
 * A fencing token is `creation time in seconds * TOKENS_PER_SECOND + number of grants`. If a Lease is deleted and
 * recreated, its count of grants restarts. Its tokens are still higher, because each second adds about two million,
 * and no API server can make that many grants in a second.
 */
const TOKENS_PER_SECOND = 2 ** 21
/** `leaseTransitions` is an int32. */
const TRANSITIONS_MAX = 2 ** 31 - 1
/**
 * When `leaseTransitions` would overflow, it is set back to this value. The value is part of the stored format,
 * together with `CARRIED_ANNOTATION`.
 *
 * Deleting the Lease would also avoid the overflow, but would need the permission to delete, and would lose the
 * holder's `meta` and the withdrawn claims.
 */
const TRANSITIONS_AFTER_OVERFLOW = 2 ** 21
/** The duration of a Lease without `leaseDurationSeconds`. It is the default of client-go. */
const DEFAULT_DURATION_SECONDS = 15
const SECOND_US = 1e6
/**
 * Each renewal advances `renewTime` by at least a second. With several renewals per second, `renewTime` therefore runs
 * ahead of the clock. Beyond this lead, it is set back to the current time.
 */
const RENEW_TIME_LEAD_US_MAX = 3_600e6
/** Marks an error that an operator must fix. An acquire that gets such an error fails instead of waiting. */
const PERMANENT = { outcome: 'none', permanent: true } as const

/** The JSON in `RECORD_ANNOTATION`. Each `of` is the `holderIdentity` that its field describes. */
interface RecordAnnotation {
  /** The name of the last holder, while the Lease is free. */
  readonly last?: string
  /** The last claim that released the key. */
  readonly lastEnded?: string
  /** The claims that were withdrawn (cancelled). */
  readonly ended?: readonly { claim: string; revoked: boolean }[]
  /** The `holderIdentity` of the revoked holder. */
  readonly revoked?: string
  readonly meta?: { readonly of: string; readonly value: Json }
  /** The end of `minHoldMs`: the key stays taken until then, although its holder has released it. */
  readonly kept?: { readonly of: string; readonly untilMs: number }
}

// Holder identities

/** `_` separates holder and claim, so a `_` in the claim is escaped. */
const encodeIdentity = (holder: string, claim: string) =>
  claim === '' ? '' : `${holder}_${claim.replaceAll(/[%_]/g, (character) => (character === '%' ? '%25' : '%5F'))}`

function parseIdentity(identity: string): { holder: string; claim: string } {
  const separator = identity.lastIndexOf('_')
  const claim = identity.slice(separator + 1).replaceAll(/%5F|%25/g, (code) => (code === '%25' ? '%' : '_'))
  // An identity in another elector's format serves as both holder and claim.
  return separator < 0 || claim === ''
    ? { holder: identity, claim: identity }
    : { holder: identity.slice(0, separator), claim }
}

// Parsing a Lease

export function parseLease(key: string, lease: KubernetesLease): LeaseSnapshot {
  const { name = '', uid = '', resourceVersion = '', creationTimestamp, annotations } = lease.metadata ?? {}
  const spec = lease.spec ?? {}
  if (isHashedName(name) && annotations?.[KEY_ANNOTATION] !== key)
    throw new StoreError(
      `lease "${name}" belongs to another key ("${annotations?.[KEY_ANNOTATION]}") with the same digest as "${key}", or its annotation ${KEY_ANNOTATION} was removed: rename the key`,
      PERMANENT,
    )

  const annotation = parseAnnotation(name, annotations?.[RECORD_ANNOTATION])
  const { holderIdentity: identity = '', leaseTransitions = 0 } = spec
  const carriedTransitions = annotations?.[CARRIED_ANNOTATION] ?? '0'
  if (!/^\d{1,15}$/.test(carriedTransitions))
    throw new StoreError(
      `the annotation ${CARRIED_ANNOTATION} of lease "${name}" is not a count: delete the Lease while it is free`,
      PERMANENT,
    )
  const transitions = Number(carriedTransitions) + leaseTransitions

  const { holder, claim } = parseIdentity(identity)
  const createdUs = fromMicroTime(creationTimestamp)
  if (createdUs === undefined)
    throw new StoreError(
      `lease "${name}" has no creationTimestamp: check that the client points to a Kubernetes API server`,
      PERMANENT,
    )

  const isFree = claim === ''
  const createdAtSeconds = Math.floor(createdUs / SECOND_US)
  return {
    lease,
    transitions,
    record: {
      claim,
      holder: isFree ? (annotation.last ?? '') : holder,
      ttlMs: (spec.leaseDurationSeconds ?? DEFAULT_DURATION_SECONDS) * 1_000,
      token: transitions === 0 ? 0 : createdAtSeconds * TOKENS_PER_SECOND + transitions,
      // client-go leaves `leaseTransitions` at 0 when it creates a Lease for itself. That is a grant too.
      changes: isFree ? transitions : Math.max(1, transitions),
      grantedAtMs: Math.floor((fromMicroTime(spec.acquireTime) ?? 0) / 1e3),
      beats: 0,
      revoked: !isFree && annotation.revoked === identity,
      meta: annotation.meta?.of === identity ? annotation.meta.value : null,
      lastEnded: annotation.lastEnded ?? '',
      ...(annotation.kept?.of === identity ? { keptUntilMs: annotation.kept.untilMs } : {}),
      ended: annotation.ended ?? [],
    },
    version: `${uid} ${resourceVersion}`,
    writtenAtMs: parseWrittenAtMs(lease),
    // Waiters restart their countdown of the TTL when this value changes, as it does with any elector's renewal.
    beat: JSON.stringify([
      uid,
      identity,
      transitions,
      toWholeMs(spec.renewTime),
      toWholeMs(spec.acquireTime),
      spec.leaseDurationSeconds ?? '',
    ]),
  }
}

/**
 * The time of the last write, as the API server noted it in `managedFields`. If the server noted none, `renewTime` is
 * used. `renewTime` is the second choice because it comes from the holder's clock, which may be wrong.
 */
function parseWrittenAtMs({ metadata, spec }: KubernetesLease): number {
  const managers: readonly { time?: unknown }[] = Array.isArray(metadata?.managedFields) ? metadata.managedFields : []
  const serverNotedAtMs = Math.max(0, ...managers.map(({ time }) => toWholeMs(time) ?? 0))
  return serverNotedAtMs || (toWholeMs(spec?.renewTime) ?? 0)
}

/**
 * Rounds a time down to whole ms. A Kubernetes client may return a time as a Date from a read, and as a string from a
 * watch. Only the string has microseconds. Without rounding, the two forms would differ, and a waiter would mistake the
 * difference for a renewal.
 */
const toWholeMs = (time: unknown): number | null => {
  const us = fromMicroTime(time)
  return us === undefined ? null : Math.floor(us / 1e3)
}

function parseAnnotation(name: string, text: string | undefined): RecordAnnotation {
  if (text === undefined) return {}
  let annotation: unknown
  try {
    annotation = JSON.parse(text)
  } catch {}
  if (isAnnotation(annotation)) return annotation
  throw new StoreError(
    `the annotation ${RECORD_ANNOTATION} of lease "${name}" was not written by Holdfast: remove the annotation (${text.slice(0, 100)})`,
    PERMANENT,
  )
}

/** Validates the annotation, which may have been edited by hand. */
function isAnnotation(annotation: unknown): annotation is RecordAnnotation {
  if (typeof annotation !== 'object' || annotation === null) return false
  const { ended = [] } = annotation as { ended?: unknown }
  return Array.isArray(ended) && ended.every((entry) => typeof entry?.claim === 'string')
}

/** Returns the key of a Lease, or undefined if Holdfast has never written that Lease. */
export function parseLeaseKey({ metadata }: KubernetesLease): string | undefined {
  const { name = '', annotations } = metadata ?? {}
  if (annotations?.[RECORD_ANNOTATION] === undefined) return undefined
  const key = isHashedName(name) ? annotations[KEY_ANNOTATION] : fromLeaseName(name)
  return key !== undefined && toLeaseName(key) === name ? key : undefined
}

// Encoding a Lease

/**
 * Builds the Lease to write. `previous` is the Lease as it was last read, or null to create a Lease. The result keeps
 * its uid and resourceVersion, so the server rejects the write if the Lease has changed since that read.
 */
export function encodeLease(
  key: string,
  namespace: string,
  record: StoredRecord,
  previous: LeaseSnapshot | null,
  kind: WriteKind,
  wallMs: number,
): KubernetesLease {
  const { managedFields: _, creationTimestamp: __, ...previousMetadata } = previous?.lease.metadata ?? {}
  const name = toLeaseName(key)
  const spec = encodeSpec(record, previous, kind, wallMs)
  const identity = spec.holderIdentity ?? ''
  const wouldOverflow = (spec.leaseTransitions ?? 0) > TRANSITIONS_MAX
  const transitionsToCarry = (previous?.transitions ?? 0) + 1 - TRANSITIONS_AFTER_OVERFLOW
  const annotation = buildAnnotation(record, identity)

  return {
    apiVersion: 'coordination.k8s.io/v1',
    kind: 'Lease',
    metadata: {
      ...previousMetadata,
      name,
      namespace,
      annotations: {
        ...previousMetadata.annotations,
        ...(name === key ? {} : { [KEY_ANNOTATION]: key }),
        ...(wouldOverflow ? { [CARRIED_ANNOTATION]: String(transitionsToCarry) } : {}),
        [RECORD_ANNOTATION]: JSON.stringify(annotation),
      },
    },
    spec: wouldOverflow ? { ...spec, leaseTransitions: TRANSITIONS_AFTER_OVERFLOW } : spec,
  }
}

function buildAnnotation(record: StoredRecord, identity: string): RecordAnnotation {
  return {
    ...(record.claim === '' && record.holder !== '' ? { last: record.holder } : {}),
    ...(record.lastEnded === '' ? {} : { lastEnded: record.lastEnded }),
    ...(record.ended.length === 0 ? {} : { ended: record.ended }),
    ...(record.revoked ? { revoked: identity } : {}),
    ...(record.meta === null ? {} : { meta: { of: identity, value: record.meta } }),
    ...(record.keptUntilMs === undefined ? {} : { kept: { of: identity, untilMs: record.keptUntilMs } }),
  }
}

function encodeSpec(
  record: StoredRecord,
  previous: LeaseSnapshot | null,
  kind: WriteKind,
  wallMs: number,
): KubernetesLeaseSpec {
  const nowUs = Math.floor(wallMs * 1e3)
  const previousSpec = previous?.lease.spec ?? buildUnheldSpec(toMicroTime(nowUs))
  if (kind === 'other') {
    // This write is neither a grant nor a renewal. Other electors treat any change of `spec` as a renewal, and would
    // wait longer for the Lease. So `spec` stays unchanged unless the claim changes, as it does in a release.
    if (record.claim === (previous?.record.claim ?? '')) return previousSpec
    return { ...previousSpec, holderIdentity: encodeIdentity(record.holder, record.claim) }
  }

  const isGrant = kind === 'grant'
  const transitions = (previousSpec.leaseTransitions ?? 0) + (isGrant ? 1 : 0)
  const renewTime = toMicroTime(isGrant ? nowUs : nextRenewTimeUs(nowUs, fromMicroTime(previousSpec.renewTime)))
  return {
    ...previousSpec,
    holderIdentity: encodeIdentity(record.holder, record.claim),
    leaseDurationSeconds: Math.max(1, Math.ceil(record.ttlMs / 1_000)),
    leaseTransitions: transitions,
    acquireTime: isGrant ? renewTime : previousSpec.acquireTime,
    renewTime,
  }
}

/** The spec of a Lease without a holder. client-go before 0.17 crashes if `acquireTime` or `renewTime` is missing. */
const buildUnheldSpec = (now: string): KubernetesLeaseSpec => ({
  holderIdentity: '',
  leaseDurationSeconds: 1,
  leaseTransitions: 0,
  acquireTime: now,
  renewTime: now,
})

/**
 * Returns the next `renewTime`, normally at least a second after the previous value. client-go 0.17 and later compares
 * only whole seconds, so it would miss a renewal that stays within the same second. If client-go sees no renewal for
 * `leaseDurationSeconds`, it takes over the Lease.
 */
function nextRenewTimeUs(nowUs: number, lastUs = 0): number {
  const us = Math.max(nowUs, lastUs + SECOND_US)
  return us > nowUs + RENEW_TIME_LEAD_US_MAX ? nowUs : us
}
