// Chooses the group under which a key is counted in metrics. Each group creates time series, so the number of groups is
// limited. When the limit is reached, new names are counted under the group `other`.
import { getOrInsert } from '../core/maps.js'
import type { LeaseKind } from '../core/telemetry.js'

const GROUPS_MAX = 100

/** The attributes that every metric of a lease has. */
export type LeaseAttributes = { readonly 'holdfast.group': string; readonly 'holdfast.kind': LeaseKind }

export class Groups {
  /**
   * The group names in use. Each kind has its own limit, so an election gets its own group even if locks have reached
   * their limit.
   */
  readonly #known = new Map<LeaseKind | 'cache', Set<string>>()

  /**
   * The group depends on the kind of lease:
   * - A lock is grouped by the prefix of its key: `invoice:42` counts under `invoice`.
   * - The keys of partitions lose their suffix: `orders#3` and `orders#members` count under `orders`.
   * - An election or a schedule keeps its whole name. If the elections `mailer:eu` and `mailer:us` shared a group, the
   *   sum would not show which election has no leader.
   */
  ofLease(key: string, kind: LeaseKind): LeaseAttributes {
    const end = kind === 'lease' ? key.search(/.[:/]/) + 1 : kind === 'partition' ? key.search(/#(\d+|members)$/) : 0
    return { 'holdfast.group': this.#limited(kind, end > 0 ? key.slice(0, end) : key), 'holdfast.kind': kind }
  }

  ofCache(namespace: string): { readonly 'holdfast.group': string } {
    return { 'holdfast.group': this.#limited('cache', namespace) }
  }

  #limited(kind: LeaseKind | 'cache', name: string): string {
    const names = getOrInsert(this.#known, kind, () => new Set())
    if (names.size < GROUPS_MAX) names.add(name)
    return names.has(name) ? name : 'other'
  }
}
