// Runtime validation of single options and arguments.
import { InvalidArgumentError } from './errors.js'

/** The allowed values, including both ends. */
export interface NumberRange {
  readonly min?: number
  readonly max?: number
  /** How messages name `max`, such as 'ten years'. Default: the number. */
  readonly maxText?: string
  readonly allowsInfinity?: boolean | undefined
}

export function checkDuration(option: string, value: unknown, range?: NumberRange): number {
  if (typeof value === 'number' && isInRange(value, Number.isFinite(value), range)) return value
  const finitePrefix = range?.allowsInfinity === true || range?.max !== undefined ? '' : 'finite '
  throw new InvalidArgumentError(
    option,
    value,
    `must be a ${finitePrefix}number of ms${describeRange(range)}${notAStringHint(value)}`,
  )
}

export function checkInteger(option: string, value: unknown, range?: NumberRange): number {
  const isWhole = range?.allowsInfinity === true ? Number.isInteger : Number.isSafeInteger
  if (typeof value === 'number' && isInRange(value, isWhole(value), range)) return value
  const unit = option.endsWith('Ms') ? ' of ms' : ''
  throw new InvalidArgumentError(
    option,
    value,
    `must be a whole number${unit}${describeRange(range)}${notAStringHint(value)}`,
  )
}

export function checkBoolean(option: string, value: unknown): boolean {
  if (typeof value === 'boolean') return value
  throw new InvalidArgumentError(option, value, 'must be true or false')
}

export function checkFunction(option: string, value: unknown): void {
  if (typeof value !== 'function') throw new InvalidArgumentError(option, value, 'must be a function')
}

/** Catches `hold(key, work, options)`, written in place of `hold(key, options, work)`. */
export function checkWorkIsLast(options: unknown, work: unknown): void {
  if (typeof options !== 'function' || typeof work === 'function') return
  throw new InvalidArgumentError('work', work, 'must be a function and the last argument: put the options before it')
}

export function splitOptionsAndWork<Options, Work>(rest: [Work] | [Options, Work]): [Options | undefined, Work] {
  if (rest.length === 1) return [undefined, rest[0]]
  checkWorkIsLast(rest[0], rest[1])
  return rest
}

export function checkMethods(option: string, value: unknown, methods: readonly string[], expected: string): void {
  if (typeof value === 'object' && value !== null && hasMethods(value, ...methods)) return
  throw new InvalidArgumentError(option, value, expected)
}

/** Recognizes an object, such as a database client, by its methods, without importing its library. */
export const hasMethods = (object: object, ...methods: readonly string[]): boolean =>
  methods.every((name) => typeof (object as Record<string, unknown>)[name] === 'function')

/** Ends the message for a numeric option, since '5000' from an environment variable looks like a number. */
export const notAStringHint = (value: unknown): string => (typeof value === 'string' ? ', not a string' : '')

function isInRange(value: number, isWellFormed: boolean, range: NumberRange | undefined): boolean {
  if (value === Number.POSITIVE_INFINITY) return range?.allowsInfinity === true
  return isWellFormed && value >= (range?.min ?? 0) && value <= (range?.max ?? value)
}

function describeRange({ min = 0, max, maxText, allowsInfinity = false }: NumberRange = {}): string {
  const bounds = max === undefined ? `, ${min} or more` : ` from ${min} to ${maxText ?? max}`
  return allowsInfinity ? `${bounds} (Infinity is allowed)` : bounds
}

/** Advice for passing a lease in place of `lease.grant`, an easy mistake because both have a key and a token. */
export function leaseAsGrantHint(value: object): string {
  return 'grant' in value ? ': pass lease.grant, not the lease itself' : ''
}
