// Turns keys, tags and namespaces into names in the store. Different keys get different names, whatever characters they
// contain. The braces are hash tags: they put all names that one script uses into the same slot of a Redis Cluster.
import { InvalidArgumentError } from '../core/errors.js'
import { isPlainObject } from '../core/options.js'

/** The longest key, part of a key, or tag, in characters. */
const LENGTH_MAX = 8_192

/** Separators of names, headers and messages; control characters; and lone surrogates, which UTF-8 cannot carry. */
const RESERVED = /[%{},&=\s\p{Cc}\p{Cs}]/gu

/** The epoch of the whole cache. */
export const CACHE_EPOCH = '{meta}:epoch'

export const epochName = (namespace: string): string => `${CACHE_EPOCH}:${escaped('name', namespace)}`

/** The name of a tag in the store. `text` is the result of `tagText`. */
export const tagName = (text: string): string => `{meta}:tag:${text}`

/** Returns the function that names the entries of a namespace. */
export function entryNames(namespace: string): (key: unknown) => string {
  const start = `{${escaped('name', namespace).replaceAll(':', '%3a;')}:`
  return (key) => `${start}${keyText(key)}}`
}

export function tagText(tag: unknown): string {
  if (typeof tag !== 'string' || tag === '') throw new InvalidArgumentError('tag', tag, 'must be a non-empty string')
  return escaped('tag', tag)
}

export function keyText(key: unknown): string {
  if (typeof key !== 'object' || key === null || !isPlainObject(key)) return partText('key', key)
  const parts = Object.entries(key).map(([name, part]) => `${escaped('key', name)}=${partText(`key.${name}`, part)}`)
  return parts.sort().join('&') || '&'
}

function partText(option: string, part: unknown): string {
  if (typeof part === 'string') return escaped(option, part)
  if (Number.isFinite(part) || typeof part === 'bigint') return String(part)
  const orObject = option === 'key' ? ', or a plain object of these' : ''
  throw new InvalidArgumentError(option, part, `must be a string, a finite number or a bigint${orObject}`)
}

function escaped(option: string, text: string): string {
  if (text.length > LENGTH_MAX) {
    throw new InvalidArgumentError(option, text, `must be at most ${LENGTH_MAX} characters: use a hash of it`)
  }
  if (/^[\w:.-]*$/.test(text)) return text
  return text.replace(RESERVED, (character) => `%${character.charCodeAt(0).toString(16)};`)
}
