// Names the group under which a key is counted. The number of groups is limited, and with it the number of time series.
import { getOrInsert } from '../core/maps.js'
import type { LeaseKind } from '../core/telemetry.js'

const GROUPS_MAX = 100

/** The attributes that every metric of a lease has. */
export type LeaseAttributes = { readonly 'holdfast.group': string; readonly 'holdfast.kind': LeaseKind }

export class Groups {
  /** Each kind has its own limit, so that many locks cannot push an election into `other`. */
  readonly #known = new Map<LeaseKind | 'cache', Set<string>>()

  /**
   * A lock is grouped by the prefix of its key, but a task (such as an election) keeps its whole name. Otherwise the
   * sum over `mailer:eu` and `mailer:us` would hide that one of them has no leader.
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
