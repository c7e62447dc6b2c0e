// Words the problem of a set's list, for the store and for the log.
import { hideSecrets } from '../../../core/secrets.js'
import { formatCount } from '../../health/format.js'
import { truncateForStorage } from '../../health/stored-text.js'

const REASONS_MAX = 3
const ID_BYTES_MAX = 100
const REASON_BYTES_MAX = 300
/** A reason ends with the invalid value. */
const REASON_END_BYTES = 100

/** For each row that does not run, the name of its schedule and the reason. Rows without an id have the set's name. */
export type InvalidRows = ReadonlyMap<string, string>

/** Gives the count, the first `idsMax` ids, and the first reasons. `invalid` must not be empty. */
export function describeInvalidRows(set: string, invalid: InvalidRows, idsMax: number): string {
  const idOf = (name: string): string => JSON.stringify(truncateForStorage(name.slice(set.length + 1), ID_BYTES_MAX))
  const names = [...invalid.keys()].filter((name) => name !== set)
  const ids = names.slice(0, idsMax).map(idOf).join(', ')
  const more = names.length > idsMax ? ` and ${names.length - idsMax} more` : ''
  const sentences =
    names.length === 0 ? [] : [`${formatCount(names.length, 'entry does', 'entries do')} not run: ${ids}${more}`]
  const reasons = new Set<string>()
  for (const [name, reason] of invalid) {
    if (name === set) sentences.push(`Rows without an id do not run: ${reasonText(reason)}`)
    else if (reasons.size < REASONS_MAX && !reasons.has(reason)) {
      reasons.add(reason)
      sentences.push(`${names.length > 1 ? `The reason for ${idOf(name)}` : 'The reason'}: ${reasonText(reason)}`)
    }
  }
  return sentences.join('. ')
}

const reasonText = (reason: string): string =>
  truncateForStorage(hideSecrets(reason), REASON_BYTES_MAX, REASON_END_BYTES)
