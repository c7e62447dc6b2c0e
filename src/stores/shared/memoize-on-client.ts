// Keeps objects that all stores on one database client share, such as the connection for wake-ups.

/**
 * Returns the object of this name that belongs to `client`, and creates the object at the first call.
 *
 * A process can contain several copies of this library. For example, a development server loads a new copy whenever a
 * file changes. The object is stored on the client, so that all copies share it. The copies may be different versions,
 * so change `name` whenever the object's interface changes.
 */
export function memoizeOnClient<Value extends object>(client: object, name: string, make: () => Value): Value {
  const key = Symbol.for(`holdfast.${name}`)
  // A Proxy that forwards only its reads to the real client keeps the property itself, and throws if it is read.
  const known: Value | undefined = Object.getOwnPropertyDescriptor(client, key)?.value ?? Reflect.get(client, key)
  if (known !== undefined) return known
  const made = make()
  Object.defineProperty(client, key, { value: made })
  return made
}
