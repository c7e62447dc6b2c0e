// The stored form of an entry: a header line, then the encoded value. The header begins with the number of its format,
// 1 or 2. Any other text is treated as a miss. The Redis script that replaces an entry reads the header too.
//
// Older versions of Holdfast may use the same store, and they know neither `shape` nor `ttlMs`. These versions must not
// read or replace an entry that has a shape. So such an entry is written in format 2, which older versions treat as a
// miss. The ttl is appended to the list of tag versions, because older versions ignore an extra number in that list. The
// shape's fingerprint follows the ttl, where older versions ignore it too.
//
// During a deploy, two releases can use different shapes. The store then keeps one entry for each shape in a single
// text, called a bundle, so that one invalidation from any version deletes them all. A bundle has format 3, followed by
// `<expiry> <length in bytes> <entry>` for each entry, newest first.
import { Buffer } from 'node:buffer'
import { entryPrefixForShape, extractShapeFingerprint, SHAPES_MAX } from './contract.js'

export interface CacheEntry {
  /** Identifies the `shapeVersion`, the codec and the `types` of the namespace. Empty if it has none of them. */
  readonly shape: string
  /** The epochs of the cache and of the namespace, read before the load. `clear` changes them. */
  readonly epoch: string
  /** The end of the ttl, on the store's clock. */
  readonly freshUntilMs: number
  /** The ttl with which the entry was written. NaN if the header lacks it. */
  readonly ttlMs: number
  /** The version of the row in decimal digits. Empty if it has none. */
  readonly version: string
  readonly tags: readonly string[]
  readonly tagVersions: readonly string[]
  readonly payload: string
}

const HEADER = /^(?:1|2 (\S+)) (\S+) (\d+) (\S*) (\d*) (\S*)\n/
const NONE: readonly string[] = []

export function formatEntry({
  shape,
  epoch,
  freshUntilMs,
  ttlMs,
  tagVersions,
  version,
  tags,
  payload,
}: CacheEntry): string {
  const numbers = [...tagVersions, Math.floor(ttlMs).toString(36) + extractShapeFingerprint(shape)]
  return `${entryPrefixForShape(shape)}${epoch} ${freshUntilMs} ${numbers.join()} ${version} ${tags.join()}\n${payload}`
}

export function parseEntry(text: string | undefined): CacheEntry | undefined {
  if (text === undefined) return undefined
  const header = HEADER.exec(text)
  if (header === null) return undefined
  const tags = header[6] ? header[6].split(',') : NONE
  const tagVersions = header[6] ? (header[4] as string).split(',') : undefined
  const ttl = tagVersions === undefined ? header[4] : tagVersions.length > tags.length ? tagVersions.pop() : ''
  return {
    shape: (header[1] ?? '') + (ttl?.includes('&') ? extractShapeFingerprint(ttl) : ''),
    epoch: header[2] as string,
    freshUntilMs: Number(header[3]),
    ttlMs: Number.parseInt(ttl as string, 36),
    tagVersions: tagVersions ?? NONE,
    version: header[5] as string,
    tags,
    payload: text.slice(header[0].length),
  }
}

/** Returns the entry with this shape from a stored text, which can be a bundle. */
export function parseEntryForShape(text: string | undefined, shape: string): CacheEntry | undefined {
  if (text?.[0] === '3')
    return partsOf(text)
      .map(({ text }) => parseEntry(text))
      .find((entry) => entry?.shape === shape)
  const entry = parseEntry(text)
  return entry?.shape === shape ? entry : undefined
}

/** A text in the store, and its expiry on the store's clock. */
export interface ExpiringText {
  readonly text: string
  readonly expiresAtMs: number
}

/**
 * Returns the text to store for the entry `added`: the entry alone, or a bundle that also has the stored entries of
 * other shapes. A stored entry that differs only by a missing fingerprint is dropped. It may come from Holdfast 0.3,
 * which can read `added`, but would overwrite a bundle.
 */
export function withOtherShapes(added: ExpiringText, stored: ExpiringText | undefined, nowMs: number): ExpiringText {
  if (stored === undefined) return added
  const own = parseEntry(added.text)?.shape ?? ''
  const others = (stored.text[0] === '3' ? partsOf(stored.text) : [stored]).filter(({ text, expiresAtMs }) => {
    const shape = parseEntry(text)?.shape ?? own
    return expiresAtMs > nowMs && shape !== own && shape + extractShapeFingerprint(own) !== own
  })
  if (others.length === 0) return added
  const parts = [added, ...others].slice(0, SHAPES_MAX)
  return {
    text: `3 ${parts.map(({ text, expiresAtMs }) => `${expiresAtMs} ${Buffer.byteLength(text)} ${text}`).join('')}`,
    expiresAtMs: Math.max(...parts.map(({ expiresAtMs }) => expiresAtMs)),
  }
}

function partsOf(bundle: string): ExpiringText[] {
  const bytes = Buffer.from(bundle)
  const parts: ExpiringText[] = []
  for (let at = 2; ; ) {
    const [prefix, expiry, length] = /^(\d+) (\d+) /.exec(bytes.toString('latin1', at, at + 40)) ?? []
    const start = at + (prefix?.length ?? 0)
    at = start + Number(length)
    if (prefix === undefined || at > bytes.length) return parts
    parts.push({ text: bytes.toString('utf8', start, at), expiresAtMs: Number(expiry) })
  }
}

/** A prefix of a stored text, long enough to distinguish that text from the result of a later load. */
export const identifyingPrefix = (text: string | undefined): string => /^[ -~]{0,80}/.exec(text ?? '')?.[0] ?? ''
