// Fills a Map or WeakMap on demand.

interface AnyMap<Key, Value> {
  get(key: Key): Value | undefined
  set(key: Key, value: Value): unknown
}

export function getOrInsert<Key, Value extends object | string>(
  map: AnyMap<Key, Value>,
  key: Key,
  make: (key: Key) => NoInfer<Value>,
): Value {
  const existingValue = map.get(key)
  if (existingValue !== undefined) return existingValue
  const newValue = make(key)
  map.set(key, newValue)
  return newValue
}

/** Calls `make` once for each key, unless it throws. Pass a WeakMap to forget a result together with its key. */
export const memoize =
  <Key, Value extends object | string>(make: (key: Key) => Value, results: AnyMap<Key, Value> = new Map()) =>
  (key: Key): Value =>
    getOrInsert(results, key, make)
