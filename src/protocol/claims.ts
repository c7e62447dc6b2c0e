// A claim is the unique id of one acquisition. Leader elections and `scheduleEach` append a suffix to their
// claims, so that their leases can be told apart from ordinary locks.

/**
 * A candidate appends this suffix to its claim. Monitoring recognises a leader's lease by it, and a store that polls
 * recognises a standby. Other stores treat a claim as opaque text. The lease's `meta` cannot carry the mark,
 * because `meta` belongs to the user.
 */
export const LEADER_CLAIM_SUFFIX = '.leader'

export const isLeaderClaim = (claim: string): boolean => claim.endsWith(LEADER_CLAIM_SUFFIX)

/** Marks a permit of the semaphore of `scheduleEach`, since an application's lock can have the same key. */
export const PERMIT_CLAIM_SUFFIX = '.permit'

export const isPermitClaim = (claim: string): boolean => claim.endsWith(PERMIT_CLAIM_SUFFIX)

/**
 * Marks the progress record of an entry of `scheduleEach`. The name `a:b:c` alone does not show whether a schedule is in
 * a set, or where its id begins. The id is measured from the end, because a reader may see a prefix before the name.
 */
export const entryClaimSuffix = (id: string): string => `.id${id.length}`

/** The set of the schedule `name`, given the claim of its progress record. Undefined for a plain schedule. */
export function parseSetName(name: string, claim: string): string | undefined {
  const idLength = /\.id(\d+)$/.exec(claim)?.[1]
  return (idLength && name.slice(0, -Number(idLength) - 1)) || undefined
}
