// One attempt to acquire a key on a majority. All nodes get the same proposed token, the ballot, as `tokenFloor`.
//
// - A majority grants the same token: the lease is granted.
// - A majority grants different tokens: the greatest is written back until a majority has it.
// - Another claim has a majority: refused. Votes from the remaining nodes are undone.
// - The vote is split: the claim with the smallest ballot keeps its votes and asks again. The others withdraw.
// - Otherwise the attempt is refused or fails, and the claim is withdrawn.
//
// A vote that arrives after the decision is undone, unless the lease was granted.
import { InvalidArgumentError, StoreError } from '../../../core/errors.js'
import type { AcquireRequest, CallOptions, Granted, LeaseStore, Refused } from '../../../protocol/contract.js'
import { isUnknown, type Reply, TimeLimit } from '../driver/node.js'
import { type ClaimState, idOf } from './claims.js'
import { checkCall, hasForgotten, nodeMs, noMajority, noVote, type Quorum } from './quorum.js'
import { count, isFirst, isHeldByAnother, judge, mergeHeld, mergeReplaced, type Vote } from './vote.js'

/** The caller's timeout has to cover the first request, a write-back, and a repeat after a split vote. */
const ROUNDS = 3
/** How often the claim with the smallest ballot asks again after a split vote. */
const TRIES = 3
/** Nodes that lack a new lease get it after this delay, so that short leases cause no further requests. */
const HEAL_AFTER_MS = 50
/** The loser of a split vote waits for this many round trips. The winner needs up to 1.5 to pause, and 1 to ask. */
const YIELD = 3

/** The grant of a node that may have lost an earlier lease in a restart. It does not count as a vote. */
interface Restarted {
  readonly is: 'restarted'
  readonly keptForMs: number
}
type Answer = Granted | Refused | Restarted

/** Asks the quorum for a lease. */
export function acquire(quorum: Quorum, request: AcquireRequest, call?: CallOptions): Promise<Granted | Refused> {
  return new Promise((resolve, reject) => {
    checkCall(quorum, call, 'an acquire')
    if ((request.limit ?? 1) !== 1)
      throw new InvalidArgumentError('limit', request.limit, 'must be 1 on a quorum, whose nodes cannot count holders')
    new Attempt(quorum, request, call, { resolve, reject }).start()
  })
}

interface Caller {
  resolve(answer: Granted | Refused): void
  reject(error: unknown): void
}

export class Attempt {
  readonly number: number
  readonly #quorum: Quorum
  readonly #request: AcquireRequest
  readonly #id: string
  readonly #caller: Caller
  readonly #votes: Vote[]
  readonly #startedMs: number
  readonly #endsMs: number
  readonly #nodeMs: number
  readonly #state: ClaimState
  #tries = 0
  /** Requests that have neither been answered nor timed out. */
  #asked = 0
  #answered = false
  /** Whether votes that arrive after the decision have to be undone. */
  #undoesLateVotes = false

  constructor(quorum: Quorum, request: AcquireRequest, call: CallOptions | undefined, caller: Caller) {
    const { clock, nodes, claims, attempts, ballots, random } = quorum
    this.number = attempts.nextNumber()
    this.#quorum = quorum
    this.#request = request
    this.#id = idOf(request.key, request.claim)
    this.#caller = caller
    this.#votes = nodes.map(() => PENDING)
    this.#startedMs = clock.monoMs()
    this.#nodeMs = nodeMs(quorum, call, ROUNDS)
    this.#endsMs = this.#startedMs + (call?.timeoutMs ?? ROUNDS * this.#nodeMs)
    const replaced = request.replaces === undefined ? undefined : claims.get(idOf(request.key, request.replaces))
    const hasReplacedExpired = replaced?.token !== undefined && replaced.untilMs <= this.#startedMs
    this.#state = claims.begin(this.#id, request, this.#startedMs)
    if (hasReplacedExpired) this.#state.replacedExpired = true
    if (this.#state.token === undefined && !attempts.has(this.#id))
      this.#state.ballot = ballots.next(request.key, clock.wallMs(), random.unit())
  }

  start(): void {
    const { attempts, nodes, withdrawals, majority } = this.#quorum
    const { key, tokenFloor = 0, replaces } = this.#request
    attempts.add(this.#id, this)
    if (this.#state.isSpent && this.#state.token === undefined) {
      if (!this.#state.inFlight.isEmpty) this.#withdraw()
      this.#quorum.claims.end(this.#id)
      this.#end(this.#endedClaim())
      return
    }
    if (replaces !== undefined) {
      const old = idOf(key, replaces)
      attempts.cancel(old)
      this.#quorum.claims.end(old)
    }
    const ending = withdrawals.of(this.#id)
    if (ending !== undefined && ending.size > nodes.length - majority) {
      this.#end(this.#endedClaim())
      return
    }
    const floor = Math.max(this.#state.token ?? this.#state.ballot, tokenFloor)
    const indexes = nodes.map(({ index }) => index)
    if (ending === undefined) this.#ask(indexes, floor)
    else {
      for (const index of ending) this.#votes[index] = ENDED
      this.#ask(
        indexes.filter((index) => !ending.has(index)),
        floor,
      )
    }
  }

  /** The answer for a claim that cannot be granted. The caller continues with a new claim. */
  #endedClaim(): Refused {
    const token = this.#quorum.ballots.last(this.#request.key)
    return { is: 'held', because: 'ended', holder: '', token, remainingMs: 0 }
  }

  /** The claim was withdrawn or released while this was under way. */
  cancel(): void {
    if (!this.#answered) this.#end({ ...this.#held(), because: 'ended' })
  }

  /** Asks these nodes, at once. */
  #ask(indexes: readonly number[], tokenFloor: number): void {
    const { nodes, clock } = this.#quorum
    const { queue: _, ...rest } = this.#request
    const request = { ...rest, tokenFloor }
    const limit = new TimeLimit(clock, this.#nodeMs)
    const send = (store: LeaseStore, call: CallOptions) => this.#send(store, request, call)
    for (const index of indexes) {
      this.#votes[index] = PENDING
      this.#asked++
      this.#state.inFlight.sent(index)
      nodes[index]?.ask<Answer>('an acquire', limit, send, {
        reply: (reply) => this.#reply(index, reply),
        late: (reply) => this.#late(index, reply),
      })
    }
  }

  #send(store: LeaseStore, request: AcquireRequest, call: CallOptions): Promise<Answer> {
    const answer = store.acquire(request, call)
    return this.#quorum.waitAfterLossMs === 0 ? answer : this.#unlessForgotten(store, answer, call)
  }

  async #unlessForgotten(store: LeaseStore, asked: Promise<Granted | Refused>, call: CallOptions): Promise<Answer> {
    const answer = await asked
    if (answer.is !== 'granted') return answer
    const keptForMs = await hasForgotten(this.#quorum, store, call)
    return keptForMs === undefined ? answer : { is: 'restarted', keptForMs }
  }

  #reply(index: number, reply: Reply<Answer>): void {
    this.#asked--
    this.#note(index, reply)
    this.#votes[index] = voteOf(reply)
    if (this.#answered) {
      this.#lateVote(index, reply)
      this.#cleanUp()
    } else this.#decide()
  }

  #late(index: number, reply: Reply<Answer>): void {
    this.#note(index, reply)
    this.#lateVote(index, reply)
  }

  /** Notes that the request has arrived, and the token of the reply. */
  #note(index: number, reply: Reply<Answer>): void {
    if (reply.is === 'answer' || !isUnknown(reply.error)) this.#state.inFlight.arrived(index)
    if (reply.is === 'answer' && reply.answer.is !== 'restarted')
      this.#quorum.ballots.saw(this.#request.key, reply.answer.token)
  }

  #decide(): void {
    const decision = judge(this.#votes, this.#quorum.majority)
    if (decision.is === 'granted') this.#granted(decision.token)
    else if (decision.is === 'raise') this.#raise(decision.token)
    else if (decision.is === 'impossible') this.#impossible(decision.refused)
  }

  /** Writes the greatest token back to the nodes that granted a smaller one. */
  #raise(token: number): void {
    const lower = this.#votes.flatMap((vote, index) =>
      vote.is === 'granted' && vote.granted.token < token ? [index] : [],
    )
    this.#ask(lower, token)
  }

  #granted(token: number): void {
    const { clock } = this.#quorum
    const ttls = this.#votes.flatMap((vote) =>
      vote.is === 'granted' && vote.granted.token === token ? [vote.granted.ttlMs] : [],
    )
    // The ttl counts from before the first request, as in the client. Slow rounds may have used all of it.
    const ttlMs = Math.min(...ttls)
    const untilMs = this.#startedMs + ttlMs
    if (clock.monoMs() >= untilMs) {
      this.#withdraw()
      const error = new StoreError('the quorum granted the lease after its ttl was over', { outcome: 'unknown' })
      this.#end(error)
      return
    }
    this.#state.token = token
    this.#state.stray.clear()
    this.#state.untilMs = Math.max(this.#state.untilMs, untilMs)
    for (const [index, vote] of this.#votes.entries()) this.#healIfLeftOut(index, vote)
    this.#end({ is: 'granted', token, ttlMs, ...this.#replaced() })
  }

  #impossible(refused: boolean): void {
    const { nodes, majority } = this.#quorum
    if (this.#asksAgain()) return
    const votes = this.#votes
    const granted = count(votes, 'granted')
    const heldBecause = (because: Refused['because']) =>
      votes.filter((vote) => vote.is === 'held' && vote.held.because === because).length
    const ended = heldBecause('ended')
    const rivals = count(votes, 'held') - ended
    const isRevoked = heldBecause('revoked') > 0
    const isTaken = granted === 0 || (!isRevoked && isHeldByAnother(votes, majority))
    if (refused && (isTaken || isRevoked)) {
      this.#undoesLateVotes = isTaken // late votes too
      const held = this.#held()
      const mustUndo = (vote: Vote) => (vote.is === 'failed' ? vote.applied !== 'no' : vote.is === 'granted' && isTaken)
      for (const [index, vote] of votes.entries()) if (this.#state.stray.has(index) || mustUndo(vote)) this.#undo(index)
      this.#end(ended > nodes.length - majority ? { ...held, because: 'ended' } : held)
      return
    }
    if (refused || (ended > 0 && granted + ended >= majority)) {
      this.#withdraw()
      this.#end({ ...this.#held(), because: 'ended' }, this.#yieldMs())
      return
    }
    const errors = votes.flatMap((vote) => (vote.is === 'failed' ? [vote.error] : []))
    const maybe = votes.filter((vote) => vote.is === 'failed' && vote.applied === 'maybe').length
    const isInvalid = errors.some((error) => !(error instanceof StoreError))
    const mayHold = granted + maybe >= majority && !isInvalid
    const isSplit = granted > 0 && rivals > 0
    // After an unknown outcome the caller repeats or withdraws the claim. Rival claims must not have to wait for that.
    if (!mayHold || rivals > 0) this.#withdraw()
    const detail = `${granted} granted, ${rivals} held by others`
    const error = noMajority(this.#quorum, 'an acquire', errors, mayHold ? 'unknown' : 'none', detail)
    this.#end(error, mayHold && isSplit ? this.#yieldMs() : 0)
  }

  /** After a split vote, the claim with the smallest ballot asks the refusing nodes again, after a random pause. */
  #asksAgain(): boolean {
    const { clock, majority, random } = this.#quorum
    if (this.#tries >= TRIES || !isFirst(this.#votes, this.#state.ballot, majority)) return false
    const nowMs = clock.monoMs()
    const delayMs = Math.max(1, Math.min(nowMs - this.#startedMs, this.#nodeMs / 2)) * (0.5 + random.unit())
    if (nowMs + delayMs >= this.#endsMs) return false
    this.#tries++
    const again = this.#votes.flatMap((vote, index) =>
      vote.is === 'held' && vote.held.because !== 'ended' ? [index] : [],
    )
    for (const index of again) this.#votes[index] = PENDING
    clock.setTimer(delayMs, () => {
      if (!this.#answered) this.#ask(again, this.#state.ballot)
    })
    return true
  }

  /** Copies the granted lease to a node that had voted for a rival claim, or that did not answer in time. */
  #healIfLeftOut(index: number, vote: Vote): void {
    const isLeftOut =
      vote.is === 'held' ? vote.held.because !== 'ended' : vote.is === 'failed' && vote.applied !== 'yes'
    if (isLeftOut) this.#quorum.healing.add(index, this.#request, HEAL_AFTER_MS)
  }

  /** Handles a vote that arrived after the decision. */
  #lateVote(index: number, reply: Reply<Answer>): void {
    if (this.#quorum.claims.held(this.#id, this.#quorum.clock.monoMs()) !== undefined)
      this.#healIfLeftOut(index, voteOf(reply))
    if (!this.#undoesLateVotes) return
    const given = reply.is === 'answer' ? reply.answer.is !== 'held' : isUnknown(reply.error)
    if (given) this.#undo(index)
  }

  /** Undoes one node's vote, unless a later attempt of this claim may count it. */
  #undo(index: number): void {
    const { attempts, claims, clock } = this.#quorum
    if (attempts.hasLater(this.#id, this)) {
      this.#state.stray.add(index)
      return
    }
    this.#state.stray.delete(index)
    if (claims.held(this.#id, clock.monoMs()) !== undefined) return
    this.#state.isSpent = true
    this.#endOn(index)
  }

  /**
   * Ends the claim on one node. Nodes remember withdrawn claims, which would bloat the record of a busy key. So a vote
   * is released instead, if no acquire of the claim can still reach the node.
   */
  #endOn(index: number): void {
    const { withdrawals } = this.#quorum
    const { key, claim, holder, replaces, ttlMs } = this.#request
    const vote = this.#votes[index]
    if (replaces !== undefined) withdrawals.add(key, replaces, [index], ttlMs)
    if (vote?.is !== 'granted' || this.#state.inFlight.has(index)) withdrawals.add(key, claim, [index], ttlMs)
    else withdrawals.release(index, { key, claim, holder, token: vote.granted.token }, ttlMs)
  }

  /** Whether the node has refused the claim, so that there is nothing to end. */
  #hasRefused(index: number): boolean {
    const { inFlight, stray } = this.#state
    return this.#votes[index]?.is === 'held' && !inFlight.has(index) && !stray.has(index)
  }

  /** Ends the claim on every node that has not refused it, unless another attempt has been granted the lease. */
  #withdraw(): void {
    const { attempts, claims, clock, nodes } = this.#quorum
    if (claims.held(this.#id, clock.monoMs()) !== undefined) return
    this.#state.isSpent = true
    for (const { index } of nodes)
      if (this.#request.replaces !== undefined || !this.#hasRefused(index)) this.#endOn(index)
    this.#answered = true // so that it is not cancelled itself
    attempts.cancel(this.#id)
    this.#answered = false
  }

  #held(): Refused {
    return { ...mergeHeld(this.#votes, this.#quorum.majority), ...this.#replaced() }
  }

  #replaced(): { replaced?: boolean } {
    if (this.#request.replaces === undefined) return {}
    // Slow nodes may still report the replaced claim as the holder, although it has lost its majority.
    if (this.#state.replacedExpired) return { replaced: false }
    const replaced = mergeReplaced(this.#votes, this.#quorum.majority)
    return replaced === undefined ? {} : { replaced }
  }

  /**
   * How long the loser of a split vote delays its answer. Its caller tries again at once, and would otherwise retake
   * the nearest nodes before the winner's request reaches them, in every round.
   */
  #yieldMs(): number {
    const nowMs = this.#quorum.clock.monoMs()
    return Math.max(0, Math.min(YIELD * (nowMs - this.#startedMs), (this.#endsMs - nowMs) / 2))
  }

  #end(answer: Granted | Refused | Error, afterMs = 0): void {
    this.#answered = true
    this.#cleanUp()
    const settle = () => (answer instanceof Error ? this.#caller.reject(answer) : this.#caller.resolve(answer))
    if (afterMs > 0) this.#quorum.clock.setTimer(afterMs, settle)
    else settle()
  }

  /** After the last reply, removes the attempt, and the state of a claim that left nothing on any node. */
  #cleanUp(): void {
    if (this.#asked > 0) return
    const { attempts, claims } = this.#quorum
    attempts.delete(this.#id, this)
    const { token, inFlight, isSpent } = this.#state
    if (token === undefined && inFlight.isEmpty && !isSpent && !attempts.has(this.#id)) claims.end(this.#id)
  }
}

const PENDING: Vote = { is: 'pending' }
const ENDED: Vote = { is: 'held', held: { is: 'held', because: 'ended', holder: '', token: 0, remainingMs: 0 } }

function voteOf(reply: Reply<Answer>): Vote {
  if (reply.is === 'failed')
    return { is: 'failed', error: reply.error, applied: isUnknown(reply.error) ? 'maybe' : 'no' }
  const { answer } = reply
  if (answer.is === 'granted') return { is: 'granted', granted: answer }
  if (answer.is === 'held') return { is: 'held', held: answer }
  return { is: 'failed', error: noVote(answer.keptForMs), applied: 'yes' }
}
