// Chooses the group under which a key is counted in metrics. Each group creates time series, so ids are kept out of
// group names, and the number of groups is limited. When the limit is reached, new names are counted under `other`.

import { systemClock } from '../core/clock.js'
import { PERMITS_SUFFIX } from '../core/keys.js'
import { getOrInsert } from '../core/maps.js'
import { type LeaseKind, telemetry } from '../core/telemetry.js'
import { warn } from '../core/warnings.js'

const GROUPS_MAX = 100
/** A key without a prefix may be an id that `ID_START` misses, so such keys may use only half of the groups. */
const UNPREFIXED_GROUPS_MAX = 50
/** After this many keys such as `signup-ann` and `signup-bob`, further ones are counted under their first word. */
const SAME_FIRST_WORD_MAX = 10

/**
 * Matches where an id begins. The lookarounds with `[a-z\d]` are word boundaries. The alternatives are, in order:
 * - a word that is a number (`42`)
 * - a word that starts with eight hexadecimal digits (`deadbeef`)
 * - a word of eight or more characters, whose first digits are followed by a letter (`xk7qz9wm`)
 * - two or more digits that end a word (the `42` of `user42`)
 *
 * Names such as `s3`, `2fa`, `i18n` and `oauth2` contain no match.
 */
const ID_START = /(?<![a-z\d])(\d+(?![a-z\d])|[a-f\d]{8}|(?=[a-z]*\d+[a-z])[a-z\d]{8})|\d{2,}(?![a-z\d])/i
const AFTER_FIRST_WORD = /(?<=.)[-_.\s=#].*/s
/** An email address can contain separators itself, so of `signup-ann-lee@example.com` this matches only `signup`. */
const WORD_BEFORE_EMAIL = /^[^-_\s=#@]*(?=[-_\s=#])/
const TRAILING_SEPARATORS = /[-_.\s=#]+$/

export type LeaseAttributes = { readonly 'holdfast.group': string; readonly 'holdfast.kind': LeaseKind }

export class MetricGroups {
  /**
   * The group names in use. Each kind has its own limit, so an election gets its own group even if locks have reached
   * their limit.
   */
  readonly #groupsByKind = new Map<LeaseKind | 'cache', Set<string>>()
  /** One item for each group that was created for a lock without a prefix. */
  readonly #unprefixedFirstWords: string[] = []
  readonly #warnedKinds = new Set<string>()

  /**
   * The group depends on the kind of lease:
   * - A lock is grouped by the prefix of its key: `invoice:42` and `invoice-42` count under `invoice`.
   * - The keys of partitions lose their suffix: `orders#3` and `orders#members` count under `orders`.
   * - An election or a schedule keeps its whole name. If the elections `mailer:eu` and `mailer:us` shared a group, the
   *   sum would not show which election has no leader.
   * - The schedules and permits of a schedule set (`scheduleEach`) count under the name of the set.
   */
  leaseAttributes(key: string, kind: LeaseKind): LeaseAttributes {
    const group = kind === 'lease' ? this.#chooseLockGroup(key) : this.#admitGroup(kind, toTaskName(key, kind))
    return { 'holdfast.group': group, 'holdfast.kind': kind }
  }

  cacheAttributes(namespace: string): { readonly 'holdfast.group': string } {
    return { 'holdfast.group': this.#admitGroup('cache', namespace) }
  }

  #chooseLockGroup(key: string): string {
    // The prefix ends at the first `:` or `/` after the first character.
    const prefixEnd = key.search(/.[:/]/) + 1
    const hasPrefix = prefixEnd > 0
    const prefix = hasPrefix ? key.slice(0, prefixEnd) : key
    const lockGroups = this.#getGroups('lease')
    if (lockGroups.has(prefix)) return prefix

    const name = withoutId(prefix)
    if (name === '') return 'other'
    if (hasPrefix || lockGroups.has(name)) return this.#admitGroup('lease', name)

    // This is a new name without a prefix. It may still contain an id, so stricter limits apply.
    const firstWord = name.replace(AFTER_FIRST_WORD, '')
    const similarGroupCount = this.#unprefixedFirstWords.filter((other) => other === firstWord).length
    if (similarGroupCount >= SAME_FIRST_WORD_MAX) return this.#admitGroup('lease', firstWord)
    if (this.#unprefixedFirstWords.length >= UNPREFIXED_GROUPS_MAX) return this.#fallBackToOther('lease')
    this.#unprefixedFirstWords.push(firstWord)
    return this.#admitGroup('lease', name)
  }

  #getGroups(kind: LeaseKind | 'cache'): Set<string> {
    return getOrInsert(this.#groupsByKind, kind, () => new Set())
  }

  #admitGroup(kind: LeaseKind | 'cache', name: string): string {
    const groups = this.#getGroups(kind)
    if (groups.size < GROUPS_MAX) groups.add(name)
    return groups.has(name) ? name : this.#fallBackToOther(kind)
  }

  #fallBackToOther(kind: LeaseKind | 'cache'): string {
    if (!this.#warnedKinds.has(kind))
      warn(systemClock, {
        code: 'HOLDFAST_TOO_MANY_GROUPS',
        key: kind,
        summary: `the metrics have too many groups of the kind "${kind}", so new names are counted under "other"`,
        nextStep:
          kind === 'lease'
            ? 'Put ids after a colon in keys, as in "invoice:42"'
            : `Use at most ${GROUPS_MAX} names of this kind in one process`,
      })
    this.#warnedKinds.add(kind)
    return 'other'
  }
}

function toTaskName(key: string, kind: LeaseKind): string {
  if (kind === 'partition') return key.replace(/(?<=.)#(\d+|members)$/, '')
  if (kind !== 'schedule') return key
  return telemetry.sets?.find((set) => key.startsWith(`${set}:`) || key === set + PERMITS_SUFFIX) ?? key
}

/** A run of a schedule set can hold a permit (a concurrency slot) too. Counting that would count the run twice. */
export const isPermit = (key: string, kind: LeaseKind): boolean => kind === 'schedule' && key.endsWith(PERMITS_SUFFIX)

/** Cuts off an id and all that follows it: `invoice-42-pdf` becomes `invoice`, and `42` becomes an empty string. */
function withoutId(prefix: string): string {
  const text = prefix.includes('@') ? (WORD_BEFORE_EMAIL.exec(prefix)?.[0] ?? '') : prefix
  const idIndex = text.search(ID_START)
  return idIndex < 0 ? text : text.slice(0, idIndex).replace(TRAILING_SEPARATORS, '')
}
