// Refuses unknown options. In plain JavaScript, `{ ttl: 5_000 }` would otherwise silently run with the default ttl.

import { InvalidArgumentError } from './errors.js'

/** Causes a compile error if a key of `Options` is missing from `Names`. */
type Complete<Options, Names extends readonly string[]> = [Exclude<keyof Options, Names[number]>] extends [never]
  ? Names
  : { readonly missing: Exclude<keyof Options, Names[number]> }

/**
 * Throws InvalidArgumentError unless `options` is an object whose keys are all among `names`. The keys of a class
 * instance are not checked, because such an object is usually the application's own configuration.
 */
export function checkOptions<Options extends object, const Names extends readonly string[]>(
  options: Options,
  names: Names & Complete<Options, Names>,
): void {
  if (typeof options !== 'object' || options === null) {
    throw new InvalidArgumentError('options', options, `must be an object with options such as ${names[0]}`)
  }
  if (!isPlainObject(options)) return
  for (const name of Object.keys(options)) {
    if (names.includes(name)) continue
    const similar = findSimilarName(name, names)
    const advice = similar === undefined ? `use one of ${names.join(', ')}` : `use ${similar}`
    throw new InvalidArgumentError(name, options[name as keyof Options], `is not an option here: ${advice}`)
  }
}

/** Whether an object was written as `{ ... }`, in this realm or in another, such as a test runner's sandbox. */
export function isPlainObject(value: object): boolean {
  const prototype: unknown = Object.getPrototypeOf(value)
  return prototype === Object.prototype || prototype === null || Object.getPrototypeOf(prototype) === null
}

/**
 * The known name that was probably meant, or undefined if none is close. Letter case and a unit suffix such as `Ms` are
 * ignored.
 */
export function findSimilarName(name: string, known: readonly string[]): string | undefined {
  const wordOf = (text: string) => text.toLowerCase().replace(/(ms|millis|milliseconds|secs?|seconds)$/, '')
  const word = wordOf(name)
  const [best] = known
    .map((other) => ({ other, distance: editDistance(word, wordOf(other)) }))
    .sort((a, b) => a.distance - b.distance)
  return best !== undefined && best.distance <= Math.max(1, word.length / 3) ? best.other : undefined
}

/** How many letters must be inserted, removed or replaced to turn `from` into `to`. */
function editDistance(from: string, to: string): number {
  let distances = Array.from({ length: to.length + 1 }, (_, i) => i)
  for (const [i, letter] of [...from].entries()) {
    const next = [i + 1]
    for (let j = 1; j <= to.length; j++) {
      const replaced = (distances[j - 1] ?? 0) + (letter === to[j - 1] ? 0 : 1)
      next.push(Math.min(replaced, (distances[j] ?? 0) + 1, (next[j - 1] ?? 0) + 1))
    }
    distances = next
  }
  return distances[to.length] ?? 0
}
