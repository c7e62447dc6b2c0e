// The stored form of an entry: a header line, then the encoded value. The header begins with the number of the format,
// and a text in any other format counts as a miss. The Redis script that replaces an entry reads the header too.

export interface Entry {
  /** The epochs of the cache and of the namespace, read before the load. `clear` changes them. */
  readonly epoch: string
  /** The end of the ttl, on the store's clock. */
  readonly freshUntilMs: number
  /** The version of the row in decimal digits. Empty if it has none. */
  readonly version: string
  readonly tags: readonly string[]
  readonly tagVersions: readonly string[]
  readonly payload: string
}

const HEADER = /^1 (\S+) (\d+) (\S*) (\d*) (\S*)\n/
const NONE: readonly string[] = []

export function formatEntry({ epoch, freshUntilMs, tagVersions, version, tags, payload }: Entry): string {
  return `1 ${epoch} ${freshUntilMs} ${tagVersions.join()} ${version} ${tags.join()}\n${payload}`
}

export function parseEntry(text: string | undefined): Entry | undefined {
  if (text === undefined) return undefined
  const header = HEADER.exec(text)
  if (header === null) return undefined
  return {
    epoch: header[1] as string,
    freshUntilMs: Number(header[2]),
    tagVersions: header[3] ? header[3].split(',') : NONE,
    version: header[4] as string,
    tags: header[5] ? header[5].split(',') : NONE,
    payload: text.slice(header[0].length),
  }
}

/** A prefix of a stored text, long enough to distinguish that text from the result of a later load. */
export const startOf = (text: string | undefined): string => /^[ -~]{0,80}/.exec(text ?? '')?.[0] ?? ''
