// The guards, rules, bounds and states of the quorum model.
import type { Refused, RenewOutcome } from '../../../../src/protocol/contract.js'
import type { Vote } from '../../../../src/stores/quorum/leases/vote.js'
import type { KeyState } from '../../../protocol/model/key-store.js'

export const GUARDS = {
  remembersEnded: 'a claim that was withdrawn is remembered by the node',
  withdraws: 'an acquire that is given up is withdrawn on every node',
  undoesLateVotes: 'a vote that comes after the refusal is undone',
  undoesVotes: 'a vote is undone when another claim has a majority',
  undoesStrayVotes: 'a vote for an earlier attempt is undone when the later one is refused',
  comparesTheDeadline: 'a grant counts only while its deadline is not over',
  writesBack: 'the greatest token is written back before a grant counts',
  endingHasNoVote: 'a node on which the claim is being withdrawn has no vote for it',
  withdrawsInFlight: 'a vote is released only where no acquire of its claim is still on its way; else it is withdrawn',
  releaseWaitsForAcquire: 'a release waits, or withdraws, where an acquire is still on its way',
  neverRevives: 'a lease that a majority has lost is not restored',
  waitsAfterLoss: 'a node that lost its data has no vote in grants for one ttl',
  silentInRenewals: 'a node that lost its data has no vote in renewals for one ttl',
  waitsForPendingVotes: 'a refusal waits for the pending votes, unless another claim shows a majority',
  comparesHolders: 'rivals with the same token are distinguished by their holders',
  waitsForUndoing: 'the loser of a split vote asks again only when its votes are undone',
} as const
export type Guard = keyof typeof GUARDS

export type Rule = 'two holders' | 'token' | 'orphaned lease' | 'revived' | 'all refused'

export interface Scope {
  readonly nodes: number
  /** Default: more than half. */
  readonly majority?: number
  readonly ttl: number
  /** For each client: how often it may ask anew, ask again with the same claim, and renew. */
  readonly clients: readonly { asks: number; repeats?: number; renewals?: number }[]
  /** How often a node may lose its data. */
  readonly losses?: number
  /** Proposed tokens rise with every request, as clocks do. Otherwise they are all 0, the worst case for clocks. */
  readonly clocks?: boolean
  /** Token of the nodes at the start, where they differ. */
  readonly tokens?: readonly number[]
  /** Replies can be delayed too. Otherwise they arrive at once, except for a number of lost ones. */
  readonly lateReplies?: boolean
  readonly lostReplies?: number
  /** Withdrawals and releases can be delayed too. Otherwise only acquires can. */
  readonly lateEnds?: boolean
  /** Clients give up only when their time is over. */
  readonly patient?: boolean
  /** All nodes answer an acquire before any other step happens. */
  readonly settled?: boolean
  /**
   * All nodes respond, so no time passes. Each client makes one attempt, like `tryHold`: it asks anew only after it has
   * lost a split vote. At least one client must then escape a refusal.
   */
  readonly responsive?: boolean
}

export type Answer =
  | { readonly is: 'granted'; readonly token: number }
  | { readonly is: 'silent' }
  | { readonly is: 'held'; readonly because: Refused['because']; readonly token: number; readonly holder: string }

export interface Message {
  readonly kind: 'acquire' | 'heal' | 'renew' | 'release' | 'withdraw' | 'answer' | 'healed' | 'renewed'
  readonly client: number
  readonly claim: string
  /** Which attempt, or which renewal. */
  readonly n: number
  readonly floor: number
  readonly answer?: Answer
  readonly outcome?: RenewOutcome
  readonly text: string
}

/** A node, with the messages and votes between it and the clients. */
export interface NodeState {
  readonly node: KeyState
  /** For how long it has no vote. */
  readonly silent: number
  readonly messages: readonly Message[]
  readonly votes: readonly Vote[]
  readonly renewals: readonly (RenewOutcome | undefined)[]
  /** Whether the node's vote for an earlier attempt of a client came while a later one was under way. */
  readonly stray: readonly boolean[]
}

export interface Client {
  readonly is: 'idle' | 'asking' | 'refused' | 'held' | 'lost'
  readonly claim: string
  /** The previous claim, if it was lost at its deadline. Nodes keep it for the rest of its ttl. */
  readonly lapsed: string
  /** The claim before, when it was refused. */
  readonly refused: string
  readonly asks: number
  readonly repeats: number
  readonly renewals: number
  readonly n: number
  readonly ballot: number
  /** The time until the deadline of the attempt, or of the lease. */
  readonly left: number
  readonly token: number
  /** The time until the deadline of the renewal in flight; 0 without one. */
  readonly renewing: number
  /** The renewal was confirmed: nodes that say `lost` now are healed. */
  readonly confirmed: boolean
  /** Another client had been granted the lease when the renewal was sent. */
  readonly overtaken: boolean
}

export interface State {
  readonly columns: readonly NodeState[]
  readonly clients: readonly Client[]
  readonly losses: number
  /** The greatest token that counted, and whose it was. */
  readonly greatest: number
  readonly whose: string
  readonly asked: number
  readonly lostReplies: number
}
