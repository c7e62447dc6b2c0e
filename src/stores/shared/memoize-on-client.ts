// Keeps objects that all stores on one database client share, such as the connection for wake-ups.

/**
 * Returns the object of this name that belongs to `client`, and creates it at the first call. The object is stored on
 * the client, so that all copies of this library in a process share it. A development server loads a new copy at each
 * change. Change `name` whenever the object's interface changes.
 */
export function memoizeOnClient<Value extends object>(client: object, name: string, make: () => Value): Value {
  const key = Symbol.for(`holdfast.${name}`)
  const known = (client as Record<symbol, Value | undefined>)[key]
  if (known !== undefined) return known
  const made = make()
  Object.defineProperty(client, key, { value: made })
  return made
}
