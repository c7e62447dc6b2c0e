// The marks with which a waiter learns the connection and the token of a transaction that blocks it.
import fc from 'fast-check'
import { expect, it } from 'vitest'
import { ResourceMarks } from '../../../../src/stores/mysql/fence/marks.js'

const marks = new ResourceMarks('prices')
const hex = (key: Uint8Array) => Buffer.from(key).toString('hex')
const probeOf = (locked: Uint8Array[]) => {
  const set = new Set(locked.map(hex))
  return async (keys: readonly Uint8Array[]) => keys.some((key) => set.has(hex(key)))
}

it('a waiter compares any two tokens correctly', async () => {
  const token = fc.integer({ min: 1, max: Number.MAX_SAFE_INTEGER })
  const pairs = fc.tuple(token, token, fc.integer({ min: -600, max: 600 }), fc.boolean())
  await fc.assert(
    fc.asyncProperty(pairs, async ([own, far, distance, isNear]) => {
      const other = isNear ? Math.min(Math.max(1, own + distance), Number.MAX_SAFE_INTEGER) : far
      const expected = other < own ? 'lower' : other === own ? 'same' : 'higher'
      expect(await marks.compareToken(probeOf(marks.markKeys(7, other)), 7, own)).toBe(expected)
    }),
  )
})

it('a waiter finds only the connections that have marked its own resource', async () => {
  const locked = [
    ...marks.markKeys(7, 1),
    ...marks.markKeys(900, 2),
    ...marks.boundaryKeys(8),
    ...new ResourceMarks('x').markKeys(9, 1),
  ]
  const connections = Array.from({ length: 1_000 }, (_, i) => i + 1)
  expect(await marks.findMarkedConnections(probeOf(locked), connections)).toEqual([7, 900])
})
