// Warns of journal entries that this process does not save, and that no other process seems to save either.
import type { Clock } from '../../core/clock.js'
import { warn } from '../../core/warnings.js'
import { describeRequirements, unmetRequirements } from './foreign-entries.js'
import type { JournalBacklog, JournalScope } from './journal.js'

/** An entry of another release counts as stranded at this age. A running process saves its entries far sooner. */
const SOON_MS = 10_000
/** Entries of a cache with another owner or schema are not this cache's concern, so they get more time. */
const LATE_MS = 600_000

/** `isStart` is true for the first look at the journal. */
export function warnIfEntriesStranded(
  clock: Clock,
  scope: JournalScope,
  { foreign, other }: JournalBacklog,
  isStart: boolean,
): void {
  const namespace = JSON.stringify(scope.namespace)
  if (foreign !== undefined && foreign.ageMs >= SOON_MS) {
    const requirements = describeRequirements(unmetRequirements(scope, foreign.needs))
    warn(clock, {
      code: 'HOLDFAST_JOURNAL_FOREIGN',
      key: namespace,
      summary: `values of ${namespace} that were written with ${requirements} have been unsaved for ${Math.round(foreign.ageMs / 1_000)} s, and this process cannot save them`,
      nextStep: `Run a process with ${requirements} to save them. Until then, they block reads and later saves of their keys`,
    })
  }
  // A prefix that changes with each release also changes the default owner. Reads would then miss the unsaved values of
  // the previous release, so that case is reported immediately.
  if (other === undefined || other.ageMs < (other.mayBeOwn ? (isStart ? 0 : SOON_MS) : LATE_MS)) return
  const owner = JSON.stringify(other.owner)
  warn(clock, {
    code: 'HOLDFAST_JOURNAL_STRANDED',
    key: namespace,
    summary: `the journal has unsaved values of ${namespace} from the cache ${owner}, which this cache neither reads nor saves`,
    nextStep: `If this cache replaces that one, pass owner: ${owner} to postgresJournal. Otherwise keep that cache running, and set owner explicitly in both caches`,
  })
}

/** At `close`, own entries can still wait behind foreign ones. The next release may be unable to save them. */
export function warnBlockedEntriesAtClose(clock: Clock, scope: JournalScope): void {
  const namespace = JSON.stringify(scope.namespace)
  warn(clock, {
    code: 'HOLDFAST_JOURNAL_FOREIGN',
    key: namespace,
    summary: `the cache was closed while values of ${namespace} waited in the journal behind values of another release`,
    nextStep: 'Run a process of each release until the journal is empty',
  })
}
