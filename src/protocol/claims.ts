// The marks by which a claim tells an election's lease or a set's permit from an ordinary lock.

/**
 * A candidate appends this suffix to its claim. Monitoring recognises a leader's lease by it, and a store that polls
 * recognises a standby. Other stores and older versions of Holdfast treat a claim as opaque text. The lease's `meta`
 * cannot carry the mark, because `meta` belongs to the user.
 */
export const LEADER_CLAIM_SUFFIX = '.leader'

export const isLeaderClaim = (claim: string): boolean => claim.endsWith(LEADER_CLAIM_SUFFIX)

/** The suffix of the claims for a permit of `scheduleEach`. An application's lock can have the same key. */
export const PERMIT_CLAIM_SUFFIX = '.permit'

export const isPermitClaim = (claim: string): boolean => claim.endsWith(PERMIT_CLAIM_SUFFIX)
