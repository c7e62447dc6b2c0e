// @module-tag unit
// The fault tests rely on the functions of checkers.ts. Each must report violations, and accept a correct history.
import { describe, expect, it } from 'vitest'
import { findOverlappingHolders, findStaleWrites, findTokenRegressions } from './checkers.js'

const period = (holder: string, token: number, fromUs: number, untilUs: number) => ({
  period: 'k',
  holder,
  token,
  fromUs,
  untilUs,
})
const grant = (token: number, askedUs: number, answeredUs: number) => ({
  granted: 'k',
  holder: 'a',
  token,
  askedUs,
  answeredUs,
})
const write = (register: string, token: number) => ({ register, token, holder: 'a' })

describe('findOverlappingHolders', () => {
  it('accepts holding periods that follow each other, even if they are listed out of order', () => {
    expect(findOverlappingHolders([period('b', 2, 20, 30), period('a', 1, 0, 20), period('a', 3, 31, 40)])).toEqual([])
  })

  it('reports two holding periods that overlap, even if they are not adjacent in the list', () => {
    const adjacentOverlap = [period('a', 1, 0, 2_000), period('b', 2, 1_000, 3_000)]
    expect(findOverlappingHolders(adjacentOverlap)).toEqual(['a (1) and b (2) for 1.000 ms'])

    const lastInsideFirst = [period('a', 1, 0, 90), period('b', 2, 90, 91), period('c', 3, 50, 60)]
    expect(findOverlappingHolders(lastInsideFirst)).toHaveLength(1)
  })
})

describe('findTokenRegressions', () => {
  it('accepts rising tokens, and concurrent grants in any order', () => {
    expect(findTokenRegressions([grant(1, 0, 10), grant(2, 10, 20), grant(3, 5, 30)])).toEqual([])
    expect(findTokenRegressions([grant(2, 0, 10), grant(1, 0, 12)])).toEqual([])
  })

  it('reports a token that is lower than an earlier one, and a token that is granted twice', () => {
    expect(findTokenRegressions([grant(5, 0, 10), grant(4, 20, 30)])).toEqual(['5 was granted before 4 was asked for'])
    expect(findTokenRegressions([grant(5, 0, 10), grant(5, 0, 10)])).toEqual(['5 was granted twice'])
  })
})

describe('findStaleWrites', () => {
  it('reports a write after a higher token in the same register, but not after an equal token', () => {
    const writes = [write('plain', 1), write('fenced', 1), write('plain', 2), write('plain', 1), write('fenced', 1)]

    expect(findStaleWrites(writes, 'fenced')).toEqual([])
    expect(findStaleWrites(writes, 'plain')).toEqual(['a (1) after a (2)'])
  })
})
