// Chooses the group under which a key is counted in metrics. Each group creates time series, so ids are kept out of
// group names, and the number of groups is limited. When the limit is reached, new names are counted under `other`.

import { systemClock } from '../core/clock.js'
import { PERMITS_SUFFIX } from '../core/keys.js'
import { getOrInsert } from '../core/maps.js'
import { type LeaseKind, telemetry } from '../core/telemetry.js'
import { warn } from '../core/warnings.js'

const GROUPS_MAX = 100
/** A key without a prefix may be an id that `ID` does not match. Such keys leave half of the groups to other keys. */
const PLAIN_GROUPS_MAX = 50
/** After this many keys such as `signup-ann` and `signup-bob`, further ones are counted under their first word. */
const SIBLINGS_MAX = 10

/**
 * Matches where an id begins: at a word that is a number, is hexadecimal, or is long and has digits between its
 * letters; or at the digits that end a word. Names such as `s3`, `2fa`, `i18n` and `oauth2` contain no match.
 */
const ID = /(?<![a-z\d])(\d+(?![a-z\d])|[a-f\d]{8}|(?=[a-z]*\d+[a-z])[a-z\d]{8})|\d{2,}(?![a-z\d])/i

/** The attributes that every metric of a lease has. */
export type LeaseAttributes = { readonly 'holdfast.group': string; readonly 'holdfast.kind': LeaseKind }

export class MetricGroups {
  /**
   * The group names in use. Each kind has its own limit, so an election gets its own group even if locks have reached
   * their limit.
   */
  readonly #known = new Map<LeaseKind | 'cache', Set<string>>()
  /** For each group of a lock without a prefix, the first word of that group. */
  readonly #plain: string[] = []
  readonly #warned = new Set<string>()

  /**
   * The group depends on the kind of lease:
   * - A lock is grouped by the prefix of its key: `invoice:42` and `invoice-42` count under `invoice`.
   * - The keys of partitions lose their suffix: `orders#3` and `orders#members` count under `orders`.
   * - An election or a schedule keeps its whole name. If the elections `mailer:eu` and `mailer:us` shared a group, the
   *   sum would not show which election has no leader.
   * - The entries and permits of `scheduleEach` count under the name of their set.
   */
  leaseAttributes(key: string, kind: LeaseKind): LeaseAttributes {
    const group = kind === 'lease' ? this.#ofLock(key) : this.#limited(kind, taskNameOf(key, kind))
    return { 'holdfast.group': group, 'holdfast.kind': kind }
  }

  cacheAttributes(namespace: string): { readonly 'holdfast.group': string } {
    return { 'holdfast.group': this.#limited('cache', namespace) }
  }

  #ofLock(key: string): string {
    const prefixEnd = key.search(/.[:/]/) + 1
    const prefix = prefixEnd > 0 ? key.slice(0, prefixEnd) : key
    const known = this.#namesOf('lease')
    if (known.has(prefix)) return prefix
    const name = withoutId(prefix)
    if (name === '') return 'other'
    if (prefixEnd > 0 || known.has(name)) return this.#limited('lease', name)
    const word = name.replace(/(?<=.)[-_.\s=#].*/s, '')
    if (this.#plain.filter((other) => other === word).length >= SIBLINGS_MAX) return this.#limited('lease', word)
    if (this.#plain.length >= PLAIN_GROUPS_MAX) return this.#overflow('lease')
    this.#plain.push(word)
    return this.#limited('lease', name)
  }

  #namesOf(kind: LeaseKind | 'cache'): Set<string> {
    return getOrInsert(this.#known, kind, () => new Set())
  }

  #limited(kind: LeaseKind | 'cache', name: string): string {
    const names = this.#namesOf(kind)
    if (names.size < GROUPS_MAX) names.add(name)
    return names.has(name) ? name : this.#overflow(kind)
  }

  #overflow(kind: LeaseKind | 'cache'): string {
    if (!this.#warned.has(kind))
      warn(systemClock, {
        code: 'HOLDFAST_TOO_MANY_GROUPS',
        key: kind,
        summary: `the metrics have too many groups of the kind "${kind}", so new names are counted under "other"`,
        nextStep:
          kind === 'lease'
            ? 'Put ids after a colon in keys, as in "invoice:42"'
            : `Use at most ${GROUPS_MAX} names of this kind in one process`,
      })
    this.#warned.add(kind)
    return 'other'
  }
}

function taskNameOf(key: string, kind: LeaseKind): string {
  if (kind === 'partition') return key.replace(/(?<=.)#(\d+|members)$/, '')
  if (kind !== 'schedule') return key
  return telemetry.sets?.find((set) => key.startsWith(`${set}:`) || key === set + PERMITS_SUFFIX) ?? key
}

/** A permit accompanies a run of its set. Counting it as held would count that run twice. */
export const isPermit = (key: string, kind: LeaseKind): boolean => kind === 'schedule' && key.endsWith(PERMITS_SUFFIX)

/** An email address can contain separators itself, so only the first word before it is kept. */
function withoutId(prefix: string): string {
  const text = prefix.includes('@') ? (/^[^-_\s=#@]*(?=[-_\s=#])/.exec(prefix)?.[0] ?? '') : prefix
  const end = text.search(ID)
  return end < 0 ? text : text.slice(0, end).replace(/[-_.\s=#]+$/, '')
}
