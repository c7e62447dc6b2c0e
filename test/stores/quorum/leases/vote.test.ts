// The pure functions that decide on votes, which the model checker also runs.
import { describe, expect, it } from 'vitest'
import type { Refused } from '../../../../src/protocol/contract.js'
import { TokenProposer } from '../../../../src/stores/quorum/leases/claims.js'
import {
  decideAcquire,
  decideRenewal,
  majorityOf,
  mergeRefusals,
  mergeReplaced,
  type Vote,
  winsSplitVote,
} from '../../../../src/stores/quorum/leases/vote.js'

const yes = (token: number, replaced?: boolean): Vote => ({
  is: 'granted',
  granted: { is: 'granted', token, ttlMs: 1, ...(replaced === undefined ? {} : { replaced }) },
})
const no = (token: number, remainingMs = 1, because: Refused['because'] = 'held', holder = 'x'): Vote => ({
  is: 'held',
  held: { is: 'held', because, holder, token, remainingMs },
})
const open: Vote = { is: 'pending' }
const failed: Vote = { is: 'failed', error: new Error('down') as never, applied: 'maybe' }

describe('a majority', () => {
  it('a majority is more than half, for even numbers too', () => {
    expect([1, 2, 3, 4, 5, 6, 7].map(majorityOf)).toEqual([1, 2, 2, 3, 3, 4, 4])
  })

  it.each<[string, Vote[], unknown]>([
    ['one token at a majority', [yes(5), open, yes(5)], { is: 'granted', token: 5 }],
    ['two tokens', [yes(5), yes(7), open], { is: 'raise', token: 7 }],
    ['the third agrees with the smaller', [yes(5), yes(7), yes(5)], { is: 'granted', token: 5 }],
    ['not enough yet', [yes(5), open, failed], { is: 'open' }],
    ['refusals alone decide', [no(5), open, no(5)], { is: 'impossible', refused: true }],
    ['two claims refuse, and one vote is pending', [no(5), open, no(6)], { is: 'open' }],
    [
      'two holders with one token refuse, and one vote is pending',
      [no(5), open, no(5, 1, 'held', 'y')],
      { is: 'open' },
    ],
    ['two claims refuse, and no vote is pending', [no(5), failed, no(6)], { is: 'impossible', refused: true }],
    ['what fails is no refusal', [no(5), yes(6), failed], { is: 'impossible', refused: false }],
    ['a node is down, one refuses, and one may yet', [failed, no(5), open], { is: 'open' }],
    [
      'those who may yet refuse are too few',
      [failed, failed, failed, no(5), open],
      { is: 'impossible', refused: false },
    ],
    ['half of four', [yes(5), yes(5), no(4), failed], { is: 'impossible', refused: false }],
    ['two of four refuse', [yes(5), yes(5), no(4), no(4)], { is: 'impossible', refused: true }],
  ])('an acquire is decided by its votes: %s', (_, votes, decision) => {
    expect(decideAcquire(votes, majorityOf(votes.length))).toEqual(decision)
  })

  it('a renewal is renewed, lost or undecided', () => {
    const renewed = { is: 'renewed', ttlMs: 9 } as const
    const gone = (reason: 'expired' | 'taken') => ({ is: 'lost', reason }) as const
    expect(decideRenewal([renewed, undefined, { ...renewed, ttlMs: 7 }], 2)).toEqual({ is: 'renewed', ttlMs: 7 })
    expect(decideRenewal([gone('expired'), gone('taken'), undefined], 2)).toEqual({ is: 'lost', reason: 'taken' })
    expect(decideRenewal([renewed, gone('expired'), { is: 'unknown', cause: '' }], 2)).toBeUndefined()
  })
})

describe('a split vote', () => {
  it('the claim with the smallest token keeps its votes', () => {
    expect(winsSplitVote([yes(3), no(5), no(7)], 2)).toBe(true)
    expect(winsSplitVote([yes(5), no(3), no(7)], 2)).toBe(false)
  })

  it('exactly one claim stays, also if the tokens are equal or a claim has several', () => {
    expect([winsSplitVote([yes(5), no(5), open], 2), winsSplitVote([no(5), yes(5), open], 2)]).toEqual([true, false])
    expect(winsSplitVote([yes(3), yes(9), no(5), no(5), open], 3)).toBe(true)
    expect(winsSplitVote([no(3), no(9), yes(5), yes(5), open], 3)).toBe(false)
  })

  it('a claim withdraws if it has no vote, meets a majority, or cannot win', () => {
    expect(winsSplitVote([no(5), no(7), failed], 2)).toBe(false)
    expect(winsSplitVote([yes(3), no(5), no(5)], 2)).toBe(false)
    expect(winsSplitVote([yes(3), no(5, 1, 'ended'), failed], 2)).toBe(false)
  })
})

describe('refusals', () => {
  it('a merged refusal lasts until a majority of nodes is free', () => {
    expect(mergeRefusals([no(5, 100), no(7, 300), no(5, 200)], 2)).toEqual({
      is: 'held',
      because: 'held',
      holder: 'x',
      token: 7,
      remainingMs: 200,
    })
  })

  it('replaced is false only if the old claim cannot have had a majority', () => {
    expect(mergeReplaced([yes(1, true), yes(1, false), open], 2)).toBe(true)
    expect(mergeReplaced([yes(1, false), yes(1, false), open], 2)).toBe(false)
    expect(mergeReplaced([yes(1), open, open], 2)).toBeUndefined()
  })
})

describe('proposed tokens', () => {
  it('proposed tokens follow the wall clock, and exceed the last token of the key', () => {
    const ballots = new TokenProposer()
    expect(ballots.propose('k', 1_000, 0.5)).toBe(1_000_500)
    ballots.observe('k', 2_000_000)
    ballots.observe('k', 1)
    expect(ballots.propose('k', 1_000, 0.5)).toBe(2_000_001)
    expect(ballots.propose('other', 1_000, 0)).toBe(1_000_000)
    ballots.observe('k', Number.MAX_SAFE_INTEGER)
    expect(ballots.propose('k', 1_000, 0)).toBe(Number.MAX_SAFE_INTEGER)
  })

  it('the last token is remembered for a thousand keys', () => {
    const ballots = new TokenProposer()
    for (let i = 0; i <= 1_000; i++) ballots.observe(`k${i}`, 9)
    expect([ballots.highestSeen('k0'), ballots.highestSeen('k1'), ballots.highestSeen('k1000')]).toEqual([0, 9, 9])
  })
})
