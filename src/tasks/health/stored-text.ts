// Makes text and lists small and plain enough for the `meta` of a record in every store.
import { describeCauses } from '../../core/causes.js'
import { utf8Bytes } from '../../core/keys.js'
import { hideSecrets } from '../../core/secrets.js'

/** How many runs, terms or failing partitions a record keeps. */
export const ENTRIES_MAX = 10
/** With these limits, `ENTRIES_MAX` entries fit in the 4 KiB of a `meta`. */
const ERROR_BYTES_MAX = 160
export const HOLDER_BYTES_MAX = 80
const META_BYTES_MAX = 4_000

const jsonBytes = (value: unknown): number => utf8Bytes(JSON.stringify(value))

/** Cuts `text` to `bytesMax` as JSON. Replaces control characters and lone surrogates, which some stores reject. */
export function shortened(text: string, bytesMax: number): string {
  const plain = text.slice(0, bytesMax + 1).replace(/[\p{Cc}\p{Cs}]/gu, ' ')
  if (jsonBytes(plain) - 2 <= bytesMax) return plain
  let kept = ''
  let bytes = '...'.length
  for (const character of plain) {
    bytes += jsonBytes(character) - 2
    if (bytes > bytesMax) break
    kept += character
  }
  return `${kept}...`
}

/** The class and the first line of anything thrown and its causes, without secrets. Never throws. */
export function errorSummary(thrown: unknown): string {
  try {
    const { name, constructor: type } = Object(thrown) as Partial<Error>
    const kind = typeof name === 'string' && (name === 'Error' ? type?.name || name : name)
    // Secrets are hidden before the cut, which could remove the `@` that marks a password.
    const text = hideSecrets(describeCauses(thrown) || String(thrown)).trim()
    // The first line of indented JSON is only a bracket.
    const [line = ''] = /^[[{][\r\n]/.test(text) ? [text.replace(/\s+/g, ' ')] : text.split(/[\r\n]/, 1)
    return shortened(kind ? `${kind}: ${line}` : line, ERROR_BYTES_MAX)
  } catch {
    return 'an error that cannot be read'
  }
}

/** Builds a record from the first `ENTRIES_MAX` entries, or from fewer if it would not fit in a `meta`. */
export function fitted<Entry, Value>(entries: readonly Entry[], build: (kept: readonly Entry[]) => Value): Value {
  for (let count = Math.min(entries.length, ENTRIES_MAX); ; count--) {
    const value = build(entries.slice(0, count))
    if (count === 0 || jsonBytes(value) <= META_BYTES_MAX) return value
  }
}

// Any writer of the store can have produced a record, so readers check each field.
export const timeOrNone = (value: unknown): number | undefined =>
  typeof value === 'number' && Math.abs(value) <= 8.64e15 ? value : undefined
export const textOrNone = (value: unknown): string | undefined => (typeof value === 'string' ? value : undefined)

/** The elements of `list` in which `field` is a number. */
export const entriesWith = <Entry>(list: unknown, field: keyof Entry): Entry[] =>
  Array.isArray(list) ? list.filter((entry) => timeOrNone(Object(entry)[field]) !== undefined) : []
