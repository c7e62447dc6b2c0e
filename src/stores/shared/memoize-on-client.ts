// Keeps objects that all stores on one database client share, such as the connection for wake-ups.

/**
 * A process can contain several copies of this library. For example, a development server loads a new copy whenever a
 * file changes. The object is stored on the client, so that all copies share it. The copies may be different versions,
 * so change `name` whenever the object's interface changes.
 */
export function memoizeOnClient<Value extends object>(client: object, name: string, create: () => Value): Value {
  const key = Symbol.for(`holdfast.${name}`)
  // `client` may be a Proxy that forwards only reads to the real client. The property is then defined on the Proxy's
  // target, and an ordinary read of it would throw. So the descriptor is tried first.
  const existing: Value | undefined = Object.getOwnPropertyDescriptor(client, key)?.value ?? Reflect.get(client, key)
  if (existing !== undefined) return existing

  const created = create()
  Object.defineProperty(client, key, { value: created })
  return created
}
