// The one thing that a claim says about its owner: whether it is a candidate of an election.

/**
 * A candidate appends this suffix to its claim. Monitoring recognises a leader's lease by it, and a store that polls
 * recognises a standby. Other stores and older versions of Holdfast treat a claim as opaque text. The lease's `meta`
 * cannot carry the mark, because `meta` belongs to the user.
 */
export const LEADER_MARK = '.leader'

export const isLeaderClaim = (claim: string): boolean => claim.endsWith(LEADER_MARK)
