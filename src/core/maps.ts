// Fills a Map or WeakMap on demand.

/** Returns the value of `key`. If the map has none, stores and returns the result of `make`. */
export function getOrInsert<Key, Value extends object>(
  map: { get(key: Key): Value | undefined; set(key: Key, value: Value): unknown },
  key: Key,
  make: () => NoInfer<Value>,
): Value {
  const known = map.get(key)
  if (known !== undefined) return known
  const made = make()
  map.set(key, made)
  return made
}
