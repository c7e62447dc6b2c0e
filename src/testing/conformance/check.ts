// Assertions that need no test runner: they throw, and say what was expected of the store.
import { StoreError } from '../../core/errors.js'

const FORMATTED_LENGTH_MAX = 300

/** The error of a case whose requirement the store did not meet. */
export class ConformanceFailure extends Error {
  override readonly name = 'ConformanceFailure'
}

export function check(condition: unknown, message: string): asserts condition {
  if (!condition) throw new ConformanceFailure(message)
}

export function checkEqual(actual: unknown, expected: unknown, label: string): void {
  check(isDeepEqual(actual, expected), `${label} should be ${formatValue(expected)}, but is ${formatValue(actual)}`)
}

export function checkFields<Shape extends object>(
  actual: object | null,
  expected: Partial<Shape>,
  label: string,
): void {
  check(actual !== null, `${label} should exist, but is null`)
  for (const [name, value] of Object.entries(expected)) {
    checkEqual((actual as Record<string, unknown>)[name], value, `${name} of ${label}`)
  }
}

export async function checkRejects(
  promise: Promise<unknown>,
  outcome: 'none' | 'unknown',
  label: string,
): Promise<void> {
  const error = await promise.then(
    (value) => {
      throw new ConformanceFailure(`${label} should reject, but resolved with ${formatValue(value)}`)
    },
    (reason: unknown) => reason,
  )
  if (error instanceof ConformanceFailure) throw error
  check(
    error instanceof StoreError,
    `${label} should reject with a StoreError, but rejected with ${formatValue(error)}`,
  )
  checkEqual(error.outcome, outcome, `the outcome of ${label}`)
}

function isDeepEqual(a: unknown, b: unknown): boolean {
  if (Object.is(a, b)) return true
  if (typeof a !== 'object' || typeof b !== 'object' || a === null || b === null) return false
  if (Array.isArray(a) !== Array.isArray(b) || Object.getPrototypeOf(a) !== Object.getPrototypeOf(b)) return false

  const names = Object.keys(a)
  if (names.length !== Object.keys(b).length) return false
  const left = a as Record<string, unknown>
  const right = b as Record<string, unknown>
  return names.every((name) => name in right && isDeepEqual(left[name], right[name]))
}

export function formatValue(value: unknown): string {
  if (value instanceof Error) return `${value.name}: ${value.message}`
  if (typeof value === 'bigint') return `${value}n`
  try {
    const text = JSON.stringify(value, (_, part: unknown) => (typeof part === 'bigint' ? `${part}n` : part))
    if (text === undefined) return String(value)
    return text.length > FORMATTED_LENGTH_MAX ? `${text.slice(0, FORMATTED_LENGTH_MAX)}...` : text
  } catch {
    return String(value)
  }
}
