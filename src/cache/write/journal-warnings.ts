// Write-behind keeps values in a shared journal until a process saves them to the database. An entry is stranded if no
// running process will save it. This file warns about the two kinds that this process cannot save itself:
// - `foreign`: written by another release of the application, in a form that this process cannot decode.
// - `other`: written by another cache that uses the same journal and namespace name.
import type { Clock } from '../../core/clock.js'
import { warn } from '../../core/warnings.js'
import { describeRequirements, unmetRequirements } from './foreign-entries.js'
import type { JournalBacklog, JournalScope } from './journal.js'

/** An entry of another release counts as stranded at this age. A running process saves its entries far sooner. */
const OTHER_RELEASE_GRACE_MS = 10_000
/** Entries of a cache with another owner or schema are not this cache's concern, so they get more time. */
const OTHER_CACHE_GRACE_MS = 600_000

export function warnIfEntriesStranded(
  clock: Clock,
  scope: JournalScope,
  { foreign, other }: JournalBacklog,
  isFirstCheck: boolean,
): void {
  const namespace = JSON.stringify(scope.namespace)

  if (foreign !== undefined && foreign.ageMs >= OTHER_RELEASE_GRACE_MS) {
    const requirements = describeRequirements(unmetRequirements(scope, foreign.needs))
    warn(clock, {
      code: 'HOLDFAST_JOURNAL_FOREIGN',
      key: namespace,
      summary: `values of ${namespace} that were written with ${requirements} have been unsaved for ${Math.round(foreign.ageMs / 1_000)} s, and this process cannot save them`,
      nextStep: `Run a process with ${requirements} to save them. Until then, they block reads and later saves of their keys`,
    })
  }

  if (other === undefined || other.ageMs < graceMsForOtherOwner(other.mayBeOwn, isFirstCheck)) return
  const owner = JSON.stringify(other.owner)
  warn(clock, {
    code: 'HOLDFAST_JOURNAL_STRANDED',
    key: namespace,
    summary: `the journal has unsaved values of ${namespace} from the cache ${owner}, which this cache neither reads nor saves`,
    nextStep: `If this cache replaces that one, pass owner: ${owner} to postgresJournal. Otherwise keep that cache running, and set owner explicitly in both caches`,
  })
}

/**
 * A cache's owner name defaults to one based on its key prefix. If the prefix changes with each release (`mayBeOwn`),
 * reads would miss the previous release's unsaved values, so that case is reported as soon as the process starts.
 */
function graceMsForOtherOwner(mayBeOwn: boolean, isFirstCheck: boolean): number {
  if (!mayBeOwn) return OTHER_CACHE_GRACE_MS
  return isFirstCheck ? 0 : OTHER_RELEASE_GRACE_MS
}

/** Warns that this release's entries still wait behind foreign ones. The next release may be unable to save them. */
export function warnBlockedEntriesAtClose(clock: Clock, scope: JournalScope): void {
  const namespace = JSON.stringify(scope.namespace)
  warn(clock, {
    code: 'HOLDFAST_JOURNAL_FOREIGN',
    key: namespace,
    summary: `the cache was closed while values of ${namespace} waited in the journal behind values of another release`,
    nextStep: 'Run a process of each release until the journal is empty',
  })
}
