// @module-tag unit
// A transaction announces its connection and token by locking keys, called marks. A waiter that it blocks can only test
// whether a key is locked, and must work out both from that. Here, a set of keys stands in for the server's locks.
import fc from 'fast-check'
import { expect, it } from 'vitest'
import { ResourceMarks } from '../../../../src/stores/mysql/fence/marks.js'

const marks = new ResourceMarks('prices')
const toHex = (key: Uint8Array) => Buffer.from(key).toString('hex')

/** Returns a probe that reports whether any of its keys is among `lockedKeys`. */
const createLockProbe = (lockedKeys: Uint8Array[]) => {
  const locked = new Set(lockedKeys.map(toHex))
  return async (keys: readonly Uint8Array[]) => keys.some((key) => locked.has(toHex(key)))
}

it("a waiter learns from the marks whether any blocker's token is lower than its own, the same or higher", async () => {
  const connectionId = 7
  const token = fc.integer({ min: 1, max: Number.MAX_SAFE_INTEGER })
  // Tokens are compared digit by digit in base 512, so nearby tokens are needed to reach the last two digits.
  const scenarios = fc.tuple(token, token, fc.integer({ min: -600, max: 600 }), fc.boolean())

  await fc.assert(
    fc.asyncProperty(scenarios, async ([ownToken, farToken, distance, isNear]) => {
      const blockerToken = isNear ? Math.min(Math.max(1, ownToken + distance), Number.MAX_SAFE_INTEGER) : farToken
      const expected = blockerToken < ownToken ? 'lower' : blockerToken === ownToken ? 'same' : 'higher'
      const probe = createLockProbe(marks.markKeys(connectionId, blockerToken))

      expect(await marks.compareToken(probe, connectionId, ownToken)).toBe(expected)
    }),
  )
})

it('a waiter finds only the connections that have marked its own resource', async () => {
  // Connections 7 and 900 have marked the resource. 8 has locked only its boundaries, and 9 has marked another resource.
  const lockedKeys = [
    ...marks.markKeys(7, 1),
    ...marks.markKeys(900, 2),
    ...marks.boundaryKeys(8),
    ...new ResourceMarks('x').markKeys(9, 1),
  ]
  const connectionIds = Array.from({ length: 1_000 }, (_, i) => i + 1)

  expect(await marks.findMarkedConnections(createLockProbe(lockedKeys), connectionIds)).toEqual([7, 900])
})
