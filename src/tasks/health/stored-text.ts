// Makes text and lists small and plain enough for the `meta` of a record in every store.
import { describeCauses, messageOf, NO_MESSAGE } from '../../core/causes.js'
import { utf8ByteLength } from '../../core/keys.js'
import { formatRedactedMeta, hideSecrets } from '../../core/secrets.js'
import type { Json } from '../../protocol/contract.js'

/** How many runs, terms or failing partitions a record keeps. */
export const HISTORY_ENTRIES_MAX = 10
/** With these limits, `ENTRIES_MAX` entries fit in the 4 KiB of a `meta`. */
const ERROR_BYTES_MAX = 160
export const HOLDER_BYTES_MAX = 80
const META_BYTES_MAX = 4_000
/** A long error is cut in the middle, because the reason follows the query or the outer error. */
const ERROR_END_BYTES = 100
/** The `code` of an error from Postgres, Prisma, MySQL or SQLite. */
const DATABASE_CODE = /^([\dA-Z]{5}$|ER_|SQLITE_)/
// biome-ignore lint/suspicious/noControlCharactersInRegex: a terminal's colour codes start with ESC
const COLOUR = /\x1b\[[\d;]*m/g

const jsonBytes = (value: unknown): number => utf8ByteLength(JSON.stringify(value))

/**
 * Cuts `text` to `bytesMax` as JSON, of which up to `endBytes` come from its end. Replaces control characters and lone
 * surrogates, which some stores reject.
 */
export function truncateForStorage(text: string, bytesMax: number, endBytes = 0): string {
  const start = plain(text.slice(0, bytesMax + 1))
  if (jsonBytes(start) - 2 <= bytesMax) return start
  const end = fitting([...plain(text.slice(-bytesMax))].reverse(), endBytes).reverse()
  return [...fitting([...start], bytesMax - endBytes - '...'.length), '...', ...end].join('')
}

const plain = (text: string): string => text.replace(/[\p{Cc}\p{Cs}]/gu, ' ')

function fitting(characters: readonly string[], bytesMax: number): string[] {
  let bytes = 0
  return characters.filter((character) => {
    bytes += jsonBytes(character) - 2
    return bytes <= bytesMax
  })
}

/** The class of anything thrown, and the first line of it and of each cause, without secrets. Never throws. */
export function summarizeError(thrown: unknown): string {
  try {
    const { name, constructor: type } = Object(thrown) as Partial<Error>
    const kind = typeof name === 'string' && (name === 'Error' ? type?.name || name : name)
    const text = describeCauses(thrown, lineOf) || String(thrown)
    return truncateForStorage(kind ? `${kind}: ${text}` : text, ERROR_BYTES_MAX, ERROR_END_BYTES)
  } catch {
    return 'an error that cannot be read'
  }
}

function lineOf(thrown: unknown): string {
  const message = messageOf(thrown)
  // Secrets are hidden before any cut, which could remove the `@` that marks a password.
  const text = message === NO_MESSAGE ? fieldsOf(thrown) : hideSecrets(message.replace(COLOUR, '')).trim()
  // The first line of indented JSON is only a bracket.
  if (/^[[{][\r\n]/.test(text)) return text.replace(/\s+/g, ' ')
  const [first = '', ...rest] = text.split(/[\r\n]/)
  // Knex and Prisma put the database's reason after the query, which can have several lines.
  const hasReasonLast = first.endsWith(':') || DATABASE_CODE.test(Object(thrown).code)
  return rest.length > 0 && hasReasonLast ? `${first} ... ${rest.at(-1)?.trim()}` : first
}

function fieldsOf(thrown: unknown): string {
  try {
    return formatRedactedMeta(thrown).replace(/^\{\}$/, NO_MESSAGE)
  } catch {
    return NO_MESSAGE
  }
}

/**
 * Replaces the characters outside ASCII in the errors that a record quotes. Returns undefined if there are none.
 *
 * An escape of JSON would keep the text. But earlier versions would read it as the character, and could then never write
 * the record again.
 */
export function withAsciiErrors(record: Json): Json | undefined {
  const text = JSON.stringify(record, (name, value: unknown) =>
    (name === 'error' || name === 'listProblem') && typeof value === 'string'
      ? value.replace(/\P{ASCII}/gu, '?')
      : value,
  )
  return text === JSON.stringify(record) ? undefined : JSON.parse(text)
}

/** Builds a record from the first `ENTRIES_MAX` entries, or from fewer if it would not fit in a `meta`. */
export function buildRecordThatFits<Entry, Value>(
  entries: readonly Entry[],
  build: (kept: readonly Entry[]) => Value,
): Value {
  for (let count = Math.min(entries.length, HISTORY_ENTRIES_MAX); ; count--) {
    const value = build(entries.slice(0, count))
    if (count === 0 || jsonBytes(value) <= META_BYTES_MAX) return value
  }
}

// Any writer of the store can have produced a record, so readers check each field.
export const timestampOrUndefined = (value: unknown): number | undefined =>
  typeof value === 'number' && Math.abs(value) <= 8.64e15 ? value : undefined
export const stringOrUndefined = (value: unknown): string | undefined => (typeof value === 'string' ? value : undefined)

/** The elements of `list` in which `field` is a number. */
export const entriesWithTimestamp = <Entry>(list: unknown, field: keyof Entry): Entry[] =>
  Array.isArray(list) ? list.filter((entry) => timestampOrUndefined(Object(entry)[field]) !== undefined) : []
