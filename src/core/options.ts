// Rejects unknown options, and suggests the name that was probably meant. In plain JavaScript, `{ ttl: 5_000 }` in
// place of `{ ttlMs: 5_000 }` would otherwise silently run with the default TTL.

import { InvalidArgumentError } from './errors.js'

/** Causes a compile error if a key of `Options` is missing from `Names`. */
type ExhaustiveNames<Options, Names extends readonly string[]> = [Exclude<keyof Options, Names[number]>] extends [never]
  ? Names
  : { readonly missing: Exclude<keyof Options, Names[number]> }

/**
 * The keys of a class instance are not checked, because such an object is usually the application's own configuration.
 */
export function checkOptions<Options extends object, const Names extends readonly string[]>(
  options: Options,
  names: Names & ExhaustiveNames<Options, Names>,
): void {
  if (typeof options !== 'object' || options === null) {
    throw new InvalidArgumentError('options', options, `must be an object with options such as ${names[0]}`)
  }
  if (!isPlainObject(options)) return

  for (const name of Object.keys(options)) {
    if (names.includes(name)) continue
    const similarName = findSimilarName(name, names)
    const advice = similarName === undefined ? `use one of ${names.join(', ')}` : `use ${similarName}`
    throw new InvalidArgumentError(name, options[name as keyof Options], `is not an option here: ${advice}`)
  }
}

/** Whether an object was written as `{ ... }`, in this realm or in another, such as a test runner's sandbox. */
export function isPlainObject(value: object): boolean {
  const prototype: unknown = Object.getPrototypeOf(value)
  return prototype === Object.prototype || prototype === null || Object.getPrototypeOf(prototype) === null
}

export function findSimilarName(name: string, knownNames: readonly string[]): string | undefined {
  const toStem = (text: string) => text.toLowerCase().replace(/(ms|millis|milliseconds|secs?|seconds)$/, '')
  const stem = toStem(name)
  const [closest] = knownNames
    .map((other) => ({ other, distance: editDistance(stem, toStem(other)) }))
    .sort((a, b) => a.distance - b.distance)
  const typosMax = Math.max(1, stem.length / 3)
  return closest !== undefined && closest.distance <= typosMax ? closest.other : undefined
}

/** The Levenshtein distance. */
function editDistance(from: string, to: string): number {
  let previousRow = Array.from({ length: to.length + 1 }, (_, i) => i)
  for (const [i, letter] of [...from].entries()) {
    const row = [i + 1]
    for (let j = 1; j <= to.length; j++) {
      const replaceCost = (previousRow[j - 1] ?? 0) + (letter === to[j - 1] ? 0 : 1)
      const deleteCost = (previousRow[j] ?? 0) + 1
      const insertCost = (row[j - 1] ?? 0) + 1
      row.push(Math.min(replaceCost, deleteCost, insertCost))
    }
    previousRow = row
  }
  return previousRow[to.length] ?? 0
}
