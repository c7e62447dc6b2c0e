// The stored form of an entry: a header line, then the encoded value. The header begins with the number of its format,
// 1 or 2. Any other text is treated as a miss. The Redis script that replaces an entry reads the header too.
//
// Older versions of Holdfast may use the same store, and they know neither `shape` nor `ttlMs`. These versions must not
// read or replace an entry that has a shape. So such an entry is written in format 2, which older versions treat as a
// miss. The ttl is appended to the list of tag versions, because older versions ignore an extra number in that list.
import { formatOf } from './contract.js'

export interface Entry {
  /** Identifies the `shapeVersion` and the codec of the namespace. Empty if the namespace has neither. */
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

export function formatEntry({ shape, epoch, freshUntilMs, ttlMs, tagVersions, version, tags, payload }: Entry): string {
  const numbers = [...tagVersions, Math.floor(ttlMs).toString(36)]
  return `${formatOf(shape)}${epoch} ${freshUntilMs} ${numbers.join()} ${version} ${tags.join()}\n${payload}`
}

export function parseEntry(text: string | undefined): Entry | undefined {
  if (text === undefined) return undefined
  const header = HEADER.exec(text)
  if (header === null) return undefined
  const tags = header[6] ? header[6].split(',') : NONE
  const tagVersions = header[6] ? (header[4] as string).split(',') : undefined
  const ttl = tagVersions === undefined ? header[4] : tagVersions.length > tags.length ? tagVersions.pop() : ''
  return {
    shape: header[1] ?? '',
    epoch: header[2] as string,
    freshUntilMs: Number(header[3]),
    ttlMs: Number.parseInt(ttl as string, 36),
    tagVersions: tagVersions ?? NONE,
    version: header[5] as string,
    tags,
    payload: text.slice(header[0].length),
  }
}

/** A prefix of a stored text, long enough to distinguish that text from the result of a later load. */
export const startOf = (text: string | undefined): string => /^[ -~]{0,80}/.exec(text ?? '')?.[0] ?? ''
