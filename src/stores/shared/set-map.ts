// A Map of sets, such as the watchers of each key.

/** Keeps no empty set, so the map does not grow with the keys that it once had. */
export class SetMap<Value> extends Map<string, Set<Value>> {
  add(key: string, value: Value): void {
    this.set(key, (this.get(key) ?? new Set<Value>()).add(value))
  }

  remove(key: string, value: Value): void {
    const values = this.get(key)
    values?.delete(value)
    if (values?.size === 0) this.delete(key)
  }
}
