// Makes a value read-only, so that callers can share it.
import { isPlainObject } from '../../core/options.js'

function refuseChange(): never {
  throw new TypeError('this cached value is shared with other callers: copy it before you change it')
}

const refusing = (methods: readonly string[]): PropertyDescriptorMap =>
  Object.fromEntries(methods.map((name) => [name, { value: refuseChange }]))

/** Object.freeze does not stop these methods, so each instance gets overrides that throw. */
const MUTATORS = new Map<unknown, PropertyDescriptorMap>([
  [Date.prototype, refusing(Object.getOwnPropertyNames(Date.prototype).filter((name) => name.startsWith('set')))],
  [Map.prototype, refusing(['set', 'delete', 'clear'])],
  [Set.prototype, refusing(['add', 'delete', 'clear'])],
])

/** Freezes a value and its contents. Returns false if a part stays changeable: a buffer or a class instance. */
export function deepFreeze(value: unknown): boolean {
  if (typeof value !== 'object' || value === null) return true
  // The user's codec may return a value with a cycle, so the recursion stops at an object that is already frozen. Such
  // an object may also come from a shallow `Object.freeze` in the codec. Its contents could then still change, so
  // return false.
  if (Object.isFrozen(value)) return false
  const mutators = MUTATORS.get(Object.getPrototypeOf(value))
  if (mutators !== undefined) Object.defineProperties(value, mutators)
  else if (!Array.isArray(value) && !isPlainObject(value)) return false
  Object.freeze(value)
  const members = value instanceof Map || value instanceof Set ? [...value] : Object.values(value)
  return members.map(deepFreeze).every(Boolean)
}
