// The types of the quorum model. A guard is a safety measure that a test can switch off, a rule is an invariant that
// the model checks, and a scope bounds the states that it explores. All durations are in ticks.
import type { Refused, RenewOutcome } from '../../../../src/protocol/contract.js'
import type { Vote } from '../../../../src/stores/quorum/leases/vote.js'
import type { KeyState } from '../../../protocol/model/key-store.js'

export const GUARDS = {
  remembersEnded: 'a claim that was withdrawn is remembered by the node',
  withdraws: 'an acquire that is given up is withdrawn on every node',
  undoesLateVotes: 'a vote that comes after the refusal is undone',
  undoesVotes: 'a vote is undone when another claim has a majority',
  undoesStrayVotes: 'a vote for an earlier attempt is undone when the later one is refused',
  checksDeadline: 'a grant counts only before its deadline',
  writesBack: 'the greatest token is written back before a grant counts',
  endingHasNoVote: 'a node on which the claim is being withdrawn has no vote for it',
  withdrawsInFlight: 'a vote is released only where no acquire of its claim is in flight, and otherwise withdrawn',
  releaseWaitsForAcquire: 'a release waits, or withdraws, where an acquire is still in flight',
  neverRevives: 'a lease that a majority has lost is not restored',
  waitsAfterLoss: 'a node that lost its data has no vote in grants for one TTL',
  waitsAfterLossInRenewals: 'a node that lost its data has no vote in renewals for one TTL',
  waitsForPendingVotes: 'a refusal waits for the pending votes, unless another claim shows a majority',
  comparesHolders: 'rivals with the same token are distinguished by their holders',
  waitsForUndoing: 'the loser of a split vote asks again only when its votes are undone',
} as const
export type Guard = keyof typeof GUARDS

/** Each rule is named after its violation. */
export type Rule =
  | 'two holders'
  /** A claim is granted a token that is not above those of earlier claims. */
  | 'token regression'
  /** A node keeps a lease that no client wants, and no message in flight will end it. */
  | 'orphaned lease'
  /** A lease continues after another claim was granted the key. */
  | 'revived lease'
  /** The key is free, but every client was refused. */
  | 'all refused'

export interface Scope {
  readonly nodeCount: number
  /** Default: more than half. */
  readonly majority?: number
  readonly ttl: number
  /** For each client: how often it may acquire with a new claim, retry with the same claim, and renew. */
  readonly clients: readonly { acquires: number; retries?: number; renewals?: number }[]
  /** How often a node may lose its data. */
  readonly losses?: number
  /** Proposed tokens rise with every request, as clocks do. Otherwise they are all 0, the worst case for clocks. */
  readonly risingTokens?: boolean
  /** Each node's token at the start. Default 0. */
  readonly initialTokens?: readonly number[]
  /** Replies can be delayed too. Otherwise they arrive at once, except for a number of lost ones. */
  readonly lateReplies?: boolean
  readonly lostReplies?: number
  /** Withdrawals and releases can be delayed too. Otherwise only acquires can. */
  readonly lateEnds?: boolean
  /** Clients give up an acquire only at its deadline. Otherwise they may do so at any step. */
  readonly waitsUntilDeadline?: boolean
  /** All nodes answer an acquire before any other step happens. */
  readonly uninterruptedAcquires?: boolean
  /**
   * All nodes respond, so no time passes. Each client makes one attempt, like `tryHold`: it starts a new claim only
   * after it has lost a split vote. At least one client must then escape a refusal.
   */
  readonly allNodesRespond?: boolean
}

/** A node's answer to an acquire. `restarted` is a grant that does not count, because the node has lost its data. */
export type Answer =
  | { readonly is: 'granted'; readonly token: number }
  | { readonly is: 'restarted' }
  | { readonly is: 'held'; readonly because: Refused['because']; readonly token: number; readonly holder: string }

export interface Message {
  /** The replies `answer`, `healed` and `renewed` belong to the requests `acquire`, `heal` and `renew`. */
  readonly kind: 'acquire' | 'heal' | 'renew' | 'release' | 'withdraw' | 'answer' | 'healed' | 'renewed'
  readonly clientIndex: number
  readonly claim: string
  /** The number of the attempt or renewal. A release has 0, `DEFERRED_RELEASE` or `VOTE_RELEASE`. */
  readonly sequence: number
  readonly tokenFloor: number
  readonly answer?: Answer
  readonly outcome?: RenewOutcome
  /** The other fields in short form, for comparing messages and for traces. */
  readonly text: string
}

/** A node, with the messages and votes between it and the clients. The last three arrays are indexed by client. */
export interface NodeState {
  readonly record: KeyState
  /** For how much longer the node has no vote, after it has lost its data. */
  readonly ticksWithoutVote: number
  readonly messages: readonly Message[]
  readonly votes: readonly Vote[]
  readonly renewals: readonly (RenewOutcome | undefined)[]
  /** Whether the node's vote for an earlier attempt of a client arrived while a later one was running. */
  readonly hasStrayVote: readonly boolean[]
}

export interface Client {
  readonly is: 'idle' | 'acquiring' | 'refused' | 'held' | 'lost'
  readonly claim: string
  /** The previous claim, if it was lost at its deadline. Nodes keep it for the rest of its TTL. */
  readonly lostClaim: string
  /** The previous claim, if it was refused. */
  readonly refusedClaim: string
  readonly acquiresLeft: number
  readonly retriesLeft: number
  readonly renewalsLeft: number
  /** The number of the latest attempt or renewal. */
  readonly sequence: number
  readonly proposedToken: number
  /** The time until the deadline of the attempt, or of the lease. */
  readonly ticksLeft: number
  readonly token: number
  /** The time until the deadline of the renewal in flight, or 0 if there is none. */
  readonly renewalTicksLeft: number
  /** A majority has confirmed the renewal, so any node that now replies `lost` is healed. */
  readonly isRenewalConfirmed: boolean
  /** Another client had been granted the lease when the renewal was sent. */
  readonly wasOvertaken: boolean
}

export interface State {
  readonly nodes: readonly NodeState[]
  readonly clients: readonly Client[]
  readonly lossesLeft: number
  /** The greatest token that a majority has granted, and the claim of the latest grant. */
  readonly greatestToken: number
  readonly lastGrantedClaim: string
  /** How many claims all clients have started. */
  readonly claimCount: number
  readonly lostRepliesLeft: number
}
