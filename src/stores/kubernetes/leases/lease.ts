// Converts between records and Lease objects. Holder and expiry are in `spec`, which every elector reads. The rest is
// in one annotation. client-go keeps annotations when it takes over, so each field about a holder names its identity.
import { StoreError } from '../../../core/errors.js'
import type { Json } from '../../../protocol/contract.js'
import type { ObservedRecord, Versioned, WriteKind } from '../../shared/versioned/entries.js'
import type { KubernetesLease, KubernetesLeaseSpec } from '../driver/client.js'
import { fromMicroTime, toMicroTime } from './micro-time.js'
import { fromLeaseName, isDigest, toLeaseName } from './names.js'

/** A Lease as it was read. */
export interface LeaseRead extends Versioned {
  readonly lease: KubernetesLease
  /** The number of grants since the Lease was created, by any elector. */
  readonly transitions: number
}

const RECORD = 'holdfast/record'
const KEY = 'holdfast/key'
/** The grants that `leaseTransitions` does not include, because it was restarted. */
const CARRIED = 'holdfast/carried-transitions'
/**
 * A token is the second of the Lease's creation times this, plus its number of grants. Tokens therefore keep rising
 * when a Lease is deleted and recreated: no API server grants this often in a second.
 */
const TOKENS_PER_SECOND = 2 ** 21
/** `leaseTransitions` is an int32. */
const TRANSITIONS_MAX = 2 ** 31 - 1
/**
 * Where an exhausted `leaseTransitions` restarts. Holdfast 0.1.0 ignores CARRIED and would issue old tokens again, but
 * it refuses to grant from this count on. Deleting the Lease instead would lose its meta and its withdrawn claims.
 */
const TRANSITIONS_RESTART = 2 ** 21
/** The duration of a Lease that states none: the default of client-go. */
const DEFAULT_SECONDS = 15
const SECOND_US = 1e6
/** With renewals more often than once a second `renewTime` runs ahead of the clock, by no more than this. */
const AHEAD_US_MAX = 3_600e6
/** For errors that an operator must fix. They end a wait at once. */
const PERMANENT = { outcome: 'none', permanent: true } as const

interface Annotated {
  /** The label of the last holder. */
  readonly last?: string
  readonly lastEnded?: string
  readonly ended?: readonly { claim: string; revoked: boolean }[]
  /** The identity that is revoked. */
  readonly revoked?: string
  readonly meta?: { readonly of: string; readonly value: Json }
  /** Until when the key stays taken after its holder has ended the lease. */
  readonly kept?: { readonly of: string; readonly untilMs: number }
}

/** `_` separates holder and claim, so it is escaped in the claim. */
const identityOf = (holder: string, claim: string) =>
  claim === '' ? '' : `${holder}_${claim.replaceAll(/[%_]/g, (character) => (character === '%' ? '%25' : '%5F'))}`

function partsOf(identity: string): { holder: string; claim: string } {
  const place = identity.lastIndexOf('_')
  const claim = identity.slice(place + 1).replaceAll(/%5F|%25/g, (code) => (code === '%25' ? '%' : '_'))
  // An identity in another elector's format serves as both holder and claim.
  return place < 0 || claim === '' ? { holder: identity, claim: identity } : { holder: identity.slice(0, place), claim }
}

/** Parses a Lease. Throws StoreError if it belongs to another key. */
export function readLease(key: string, lease: KubernetesLease): LeaseRead {
  const { name = '', uid = '', resourceVersion = '', creationTimestamp, annotations } = lease.metadata ?? {}
  const spec = lease.spec ?? {}
  if (isDigest(name) && annotations?.[KEY] !== key)
    throw new StoreError(
      `lease "${name}" belongs to another key ("${annotations?.[KEY]}") with the same digest as "${key}", or its annotation ${KEY} is gone: rename the key`,
      PERMANENT,
    )
  const annotation = annotated(name, annotations?.[RECORD])
  const { holderIdentity: identity = '', leaseTransitions = 0 } = spec
  const carried = annotations?.[CARRIED] ?? '0'
  if (!/^\d{1,15}$/.test(carried))
    throw new StoreError(
      `the annotation ${CARRIED} of lease "${name}" is not a count: delete the Lease while it is free`,
      PERMANENT,
    )
  const transitions = Number(carried) + leaseTransitions
  const { holder, claim } = partsOf(identity)
  const createdUs = fromMicroTime(creationTimestamp)
  if (createdUs === undefined)
    throw new StoreError(`lease "${name}" has no creationTimestamp: is this an API server?`, PERMANENT)
  return {
    lease,
    transitions,
    record: {
      claim,
      holder: claim === '' ? (annotation.last ?? '') : holder,
      ttlMs: (spec.leaseDurationSeconds ?? DEFAULT_SECONDS) * 1_000,
      token: transitions === 0 ? 0 : Math.floor(createdUs / 1e6) * TOKENS_PER_SECOND + transitions,
      // client-go does not count the first holder.
      changes: claim === '' ? transitions : Math.max(1, transitions),
      grantedAtMs: Math.floor((fromMicroTime(spec.acquireTime) ?? 0) / 1e3),
      beats: 0,
      revoked: claim !== '' && annotation.revoked === identity,
      meta: annotation.meta?.of === identity ? annotation.meta.value : null,
      lastEnded: annotation.lastEnded ?? '',
      ...(annotation.kept?.of === identity ? { keptUntilMs: annotation.kept.untilMs } : {}),
      ended: annotation.ended ?? [],
    },
    version: `${uid} ${resourceVersion}`,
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
 * A client may return Dates from reads and strings from watches. The lost microseconds must not look like a renewal.
 */
const toWholeMs = (time: unknown): number | null => {
  const us = fromMicroTime(time)
  return us === undefined ? null : Math.floor(us / 1e3)
}

function annotated(name: string, text: string | undefined): Annotated {
  if (text === undefined) return {}
  let annotation: unknown
  try {
    annotation = JSON.parse(text)
  } catch {}
  if (isAnnotated(annotation)) return annotation
  throw new StoreError(
    `the annotation ${RECORD} of lease "${name}" is not what Holdfast writes: remove it by hand (${text.slice(0, 100)})`,
    PERMANENT,
  )
}

/** Validates the annotation, which may have been edited by hand. */
function isAnnotated(annotation: unknown): annotation is Annotated {
  if (typeof annotation !== 'object' || annotation === null) return false
  const { ended = [] } = annotation as { ended?: unknown }
  return Array.isArray(ended) && ended.every((one) => typeof one?.claim === 'string')
}

/** The key of a Lease that Holdfast has written; undefined for all others. */
export function keyOf({ metadata }: KubernetesLease): string | undefined {
  const { name = '', annotations } = metadata ?? {}
  if (annotations?.[RECORD] === undefined) return undefined
  const key = isDigest(name) ? annotations[KEY] : fromLeaseName(name)
  return key !== undefined && toLeaseName(key) === name ? key : undefined
}

/** The Lease to write: over the one that was read, with its uid and resourceVersion, or a new one. */
export function leaseOf(
  key: string,
  namespace: string,
  record: ObservedRecord,
  over: LeaseRead | null,
  kind: WriteKind,
  wallMs: number,
): KubernetesLease {
  const { managedFields: _, creationTimestamp: __, ...before } = over?.lease.metadata ?? {}
  const name = toLeaseName(key)
  const spec = specOf(record, over, kind, wallMs)
  const identity = spec.holderIdentity ?? ''
  const isRestart = (spec.leaseTransitions ?? 0) > TRANSITIONS_MAX
  const annotation: Annotated = {
    ...(record.claim === '' && record.holder !== '' ? { last: record.holder } : {}),
    ...(record.lastEnded === '' ? {} : { lastEnded: record.lastEnded }),
    ...(record.ended.length === 0 ? {} : { ended: record.ended }),
    ...(record.revoked ? { revoked: identity } : {}),
    ...(record.meta === null ? {} : { meta: { of: identity, value: record.meta } }),
    ...(record.keptUntilMs === undefined ? {} : { kept: { of: identity, untilMs: record.keptUntilMs } }),
  }
  return {
    apiVersion: 'coordination.k8s.io/v1',
    kind: 'Lease',
    metadata: {
      ...before,
      name,
      namespace,
      annotations: {
        ...before.annotations,
        ...(name === key ? {} : { [KEY]: key }),
        ...(isRestart ? { [CARRIED]: String((over?.transitions ?? 0) + 1 - TRANSITIONS_RESTART) } : {}),
        [RECORD]: JSON.stringify(annotation),
      },
    },
    spec: isRestart ? { ...spec, leaseTransitions: TRANSITIONS_RESTART } : spec,
  }
}

function specOf(record: ObservedRecord, over: LeaseRead | null, kind: WriteKind, wallMs: number): KubernetesLeaseSpec {
  const nowUs = Math.floor(wallMs * 1e3)
  const before = over?.lease.spec ?? unheldSpec(toMicroTime(nowUs))
  if (kind === 'other') {
    // Electors take any change of `spec` for a renewal, so it changes only if the claim does.
    if (record.claim === (over?.record.claim ?? '')) return before
    return { ...before, holderIdentity: identityOf(record.holder, record.claim) }
  }
  const isGrant = kind === 'grant'
  const transitions = (before.leaseTransitions ?? 0) + (isGrant ? 1 : 0)
  const renewTime = toMicroTime(isGrant ? nowUs : renewedUs(nowUs, fromMicroTime(before.renewTime)))
  return {
    ...before,
    holderIdentity: identityOf(record.holder, record.claim),
    leaseDurationSeconds: Math.max(1, Math.ceil(record.ttlMs / 1_000)),
    leaseTransitions: transitions,
    acquireTime: isGrant ? renewTime : before.acquireTime,
    renewTime,
  }
}

/** A Lease without a holder, as client-go writes it: its versions before 0.17 crash where a time is missing. */
const unheldSpec = (now: string): KubernetesLeaseSpec => ({
  holderIdentity: '',
  leaseDurationSeconds: 1,
  leaseTransitions: 0,
  acquireTime: now,
  renewTime: now,
})

/**
 * The next `renewTime`, at least a second after the previous one. Electors of client-go 0.17 and later compare whole
 * seconds, and take over a Lease that looks unchanged for its duration.
 */
function renewedUs(nowUs: number, lastUs = 0): number {
  const us = Math.max(nowUs, lastUs + SECOND_US)
  return us > nowUs + AHEAD_US_MAX ? nowUs : us
}
