// The guards that the lease model can switch off, its invariants, and the bounds of one exploration.

/** The guards of the protocol. All are on unless a test switches one off. */
export const GUARDS = {
  rememberWithdrawn: 'a withdrawn claim is remembered',
  rememberReleased: 'the last released claim is remembered',
  repeatExtends: 'a repeated acquire extends the lease, since the deadline counts from the repeat',
  deadlineFromSend: 'the deadline counts from the send, not from the reply',
  margin: 'the margin is above the drift',
  withdrawGivenUp: 'an acquire that is given up is withdrawn',
  withdrawLateGrant: 'a grant that came after its timeout counts as one that must be withdrawn',
  withdrawOverdue: 'a lease lost by its deadline with a request open is withdrawn',
  withdrawReportedLost: 'a lease that the store reports as lost is withdrawn if a request is unanswered',
  withdrawPredecessor: 'a handover that is given up withdraws the old claim too',
  handoverWaits: 'a claim with an acquire open is not handed over',
  tokenIsReserved: 'the token after each grant is reserved for a local handover',
  handoverKeepsDeadline: 'a local handover keeps the deadline of the previous holder',
  withdrawBoth: 'an unconfirmed local handover is withdrawn together with the previous claim',
  releaseChecksFirst: 'a release looks for open acquires before it is sent, and withdraws after it if there were any',
  windDown: 'a lost claim is not withdrawn before its known expiry',
  expiryIsFinal: 'an expired claim does not renew',
  expiredGetsNewToken: 'an expired claim that asks again gets a new token',
  tokensOutlivePruning: 'the biggest token outlives the record',
  pruningWaits: 'a record is forgotten only when no request can be on its way',
  fenced: 'the resource has a fence',
  fenceIsAtomic: 'the fence is compared in the same step as the write',
  revokeLetsRun: 'a revoked lease keeps the key until it expires',
} as const
export type Guard = keyof typeof GUARDS

/** The violations that the model looks for. */
export type Rule =
  | 'two holders'
  | 'held only by the client'
  | 'orphaned lease'
  | 'ended holds again'
  | 'token'
  | 'fence'
  | 'revived'
  | 'overtaken'

export interface Scope {
  readonly ttl: number
  readonly margin: number
  /** Whether a client's clock may lose one tick in any ttl. */
  readonly drift: boolean
  /** How often each client may take each kind of step. */
  readonly clients: readonly {
    asks: number
    repeats?: number
    renewals?: number
    handovers?: number
    localHandovers?: number
    writes?: number
  }[]
  /** How often the network delivers a request twice, the operator revokes, the store forgets the record. */
  readonly duplicates?: number
  readonly revocations?: number
  readonly prunings?: number
}
