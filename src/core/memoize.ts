// Remembers the results of a function of one argument.

/** Calls `make` once for each key, unless it throws. Pass a WeakMap to forget a result together with its key. */
export function memoize<Key, Value extends object | string>(
  make: (key: Key) => Value,
  results: { get(key: Key): Value | undefined; set(key: Key, value: Value): unknown } = new Map(),
): (key: Key) => Value {
  return (key) => {
    const known = results.get(key)
    if (known !== undefined) return known
    const made = make(key)
    results.set(key, made)
    return made
  }
}
