// The guards that the lease model can switch off, its invariants, and the bounds of one exploration.

/** The guards of the protocol. All are on unless a test switches one off. */
export const GUARDS = {
  rememberWithdrawn: 'a withdrawn claim is remembered',
  rememberReleased: 'the last released claim is remembered',
  repeatExtends: 'a repeated acquire extends the lease, since the deadline counts from the repeat',
  deadlineFromSend: 'the deadline counts from the request, not from the response',
  margin: 'the margin covers the clock drift',
  withdrawGivenUp: 'an abandoned acquire is withdrawn',
  withdrawLateGrant: 'a grant that arrives after its timeout must be withdrawn too',
  withdrawOverdue: 'a lease that reaches its deadline is withdrawn if a request is unanswered',
  withdrawReportedLost: 'a lease that the store reports as lost is withdrawn if a request is unanswered',
  withdrawPredecessor: 'an abandoned handover withdraws the old claim too',
  handoverWaits: 'a claim with an unanswered acquire is not handed over',
  tokenIsReserved: 'the token after each grant is reserved for a local handover',
  handoverKeepsDeadline: 'a local handover keeps the deadline of the previous holder',
  withdrawBoth: 'an unconfirmed local handover is withdrawn together with the previous claim',
  releaseChecksFirst: 'a release is followed by a withdrawal if an acquire was unanswered when it was sent',
  windDown: 'a lost claim is not withdrawn before its known expiry',
  expiryIsFinal: 'an expired claim cannot be renewed',
  expiredGetsNewToken: 'an expired claim that acquires again gets a new token',
  tokensOutlivePruning: 'the highest token outlives the record',
  pruningWaits: 'a record is pruned only when no request can be in flight',
  fenced: 'the resource has a fence',
  fenceIsAtomic: 'the fence is compared in the same step as the write',
  revokeLetsRun: 'a revoked lease keeps the key until it expires',
} as const
export type Guard = keyof typeof GUARDS

/** The violations that the model looks for. */
export type Rule =
  | 'two holders' // two clients consider themselves the holder
  | 'held only by the client' // a client considers itself the holder, but the store disagrees
  | 'orphaned lease' // the store keeps a lease that no client wants or will end
  | 'ended holds again' // a claim is granted after the store has processed its end
  | 'token' // a new grant's token is not higher than all earlier ones
  | 'fence' // a write follows one with a higher token
  | 'revived' // an expired lease is renewed, or granted again with its old token
  | 'overtaken' // the key is granted while the work under a lost lease is stopping, before that lease's expiry

/** The bounds of one exploration. Times are in ticks. */
export interface Scope {
  readonly ttl: number
  readonly margin: number
  /** Whether a client's clock may lose one tick in any ttl. */
  readonly drift: boolean
  /** How often each client may take each kind of step. */
  readonly clients: readonly {
    acquires: number
    repeats?: number
    renewals?: number
    handovers?: number
    localHandovers?: number
    writes?: number
  }[]
  /** How often the network may deliver a request twice, an operator may revoke, and the store may prune the record. */
  readonly duplicates?: number
  readonly revocations?: number
  readonly prunings?: number
}
