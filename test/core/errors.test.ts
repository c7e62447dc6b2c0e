// Holdfast's error classes: their codes, fields and messages, and `instanceof` across two copies of the package.
import { existsSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { describe, expect, it } from 'vitest'
import * as holdfast from '../../src/index.js'

const { HoldfastError } = holdfast
const exportsByName = { ...holdfast }

type Library = typeof holdfast

/** `create` uses the class from the given copy of the package. */
const ERRORS = [
  {
    name: 'InvalidArgumentError',
    code: 'INVALID_ARGUMENT',
    create: (library: Library) => new library.InvalidArgumentError('ttlMs', -1, 'must be above 0'),
  },
  {
    name: 'LeaseHeldError',
    code: 'LEASE_HELD',
    create: (library: Library) => new library.LeaseHeldError('k', { holder: 'h', remainingMs: 5 }, 3),
  },
  {
    name: 'LeaseLostError',
    code: 'LEASE_LOST',
    create: (library: Library) => new library.LeaseLostError('k', 1, 'deadline'),
  },
  {
    name: 'StoreError',
    code: 'STORE_ERROR',
    create: (library: Library) => new library.StoreError('down', { outcome: 'none', cause: 'why' }),
  },
  {
    name: 'StaleTokenError',
    code: 'STALE_TOKEN',
    create: (library: Library) => new library.StaleTokenError('r', 1, 2),
  },
  {
    name: 'TooManyWaitersError',
    code: 'TOO_MANY_WAITERS',
    create: (library: Library) => new library.TooManyWaitersError('k', 3),
  },
  { name: 'ClosedError', code: 'CLOSED', create: (library: Library) => new library.ClosedError() },
  {
    name: 'DrainTimeoutError',
    code: 'DRAIN_TIMEOUT',
    create: (library: Library) => new library.DrainTimeoutError(['a', 'b'], 5),
  },
  { name: 'InvariantError', code: 'INVARIANT', create: (library: Library) => new library.InvariantError('one is two') },
] as const

const BUILT_ERRORS_URL = new URL('../../build/modules/core/errors.js', import.meta.url)

/** A different query string loads the built module again, with separate classes. */
const importCopy = (copyNumber: number): Promise<Library> => import(`${BUILT_ERRORS_URL.href}?copy=${copyNumber}`)

describe('errors', () => {
  it.each(ERRORS)(
    '$name has its name and the code $code, extends HoldfastError, and matches no other error class',
    ({ name, code, create }) => {
      const error = create(holdfast)

      expect(error).toMatchObject({ code, name })
      expect(error).toBeInstanceOf(Error)
      expect(error).toBeInstanceOf(HoldfastError)
      expect(ERRORS.filter((other) => error instanceof exportsByName[other.name]).map((other) => other.name)).toEqual([
        name,
      ])
      expect(error.message).not.toBe('')
    },
  )

  it('instanceof recognizes an error from another copy of the package', async () => {
    expect(existsSync(fileURLToPath(BUILT_ERRORS_URL))).toBe(true)
    const [firstCopy, secondCopy] = await Promise.all([importCopy(1), importCopy(2)])
    expect(firstCopy.HoldfastError).not.toBe(secondCopy.HoldfastError)

    for (const { name, create } of ERRORS) {
      const error: unknown = create(firstCopy)
      expect(error instanceof secondCopy.HoldfastError, name).toBe(true)
      expect(ERRORS.filter((other) => error instanceof secondCopy[other.name]).map((other) => other.name)).toEqual([
        name,
      ])
    }
  })

  it('a value that is not a Holdfast error fails instanceof, even if it has a Holdfast code', () => {
    for (const value of [new Error('x'), { code: 'LEASE_HELD' }, null, undefined, 'LEASE_HELD', 5]) {
      expect(value instanceof HoldfastError).toBe(false)
      expect(value instanceof holdfast.LeaseHeldError).toBe(false)
    }
  })

  it("an application's subclass matches only its own instances", () => {
    class AppError extends holdfast.LeaseHeldError {}
    const appError = new AppError('k', { holder: 'h', remainingMs: 1 }, 0)

    expect(appError).toBeInstanceOf(AppError)
    expect(appError).toBeInstanceOf(holdfast.LeaseHeldError)
    expect(new holdfast.LeaseHeldError('k', { holder: 'h', remainingMs: 1 }, 0)).not.toBeInstanceOf(AppError)
  })

  it('errors carry their context in fields', () => {
    expect(ERRORS.map(({ create }) => ({ ...create(holdfast) }))).toMatchObject([
      // In the order of `ERRORS`.
      { option: 'ttlMs', value: -1 },
      { key: 'k', holder: 'h', remainingMs: 5, waitedMs: 3 },
      { key: 'k', token: 1, reason: 'deadline', outcome: undefined },
      { outcome: 'none' },
      { resource: 'r', token: 1, admitted: 2 },
      { key: 'k' },
      {},
      { keys: ['a', 'b'] },
      {},
    ])
    expect(new holdfast.StoreError('down', { outcome: 'none', cause: 'why' }).cause).toBe('why')
  })

  it.each([
    [Number.NaN, 'NaN'],
    [-0, '-0'],
    [5n, '5n'],
    [null, 'null'],
    [undefined, 'undefined'],
    ['1000', '"1000"'],
    ['x'.repeat(200), 'xxx..."'],
    [Symbol('s'), 'Symbol(s)'],
    [() => 1, 'a function'],
    [[1], 'an array'],
    [Object.create(null), 'an object'],
  ])('InvalidArgumentError describes a rejected value of any type in its message (case %#)', (value, description) => {
    expect(new holdfast.InvalidArgumentError('x', value, 'must be right').message).toContain(description)
  })

  it('LeaseLostError has a different message for each reason', () => {
    const reasons = ['expired', 'taken', 'revoked', 'deadline', 'maxHold', 'closing', 'released'] as const
    const messages = reasons.map((reason) => new holdfast.LeaseLostError('k', 1, reason).message)

    expect(new Set(messages).size).toBe(reasons.length)
    for (const message of messages) expect(message).toMatch(/^the lease on "k" \(token 1\) ended: \w/)
  })
})
