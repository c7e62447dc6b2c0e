// Prints the library's warnings, without the phrases that only make sense to a programmer who calls the library.
import { withoutUnsentRead } from '../tasks/health/words.js'
import { REPEAT_CAUTION as FENCE_CAUTION } from '../tasks/schedule/reports.js'
import { log, REPEAT_CAUTION } from './text.js'

/** Prints only Holdfast's warnings. Users cannot act on others, such as deprecation warnings of database clients. */
export function logOwnWarning({ name, message, code }: Error & { code?: string }): void {
  if (name !== 'HoldfastWarning') return
  log(`warning: ${withoutUnsentRead(message).replace(FENCE_CAUTION, `Caution: ${REPEAT_CAUTION}`)} [${code}]`)
}
