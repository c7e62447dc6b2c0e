// Reads and formats problems for `check`, `ls` and `show`.
import { Context } from '../../client/context.js'
import type { LeaseStore } from '../../index.js'
import type { Problem } from '../../tasks/health/problems.js'
import { FactsReader } from '../../tasks/health/reader.js'
import { printable, shownName, table } from '../text.js'

/** The commands report a failing store themselves, so the client's warnings are off. */
export const readerOf = (store: LeaseStore): FactsReader => new FactsReader(new Context({ store, onEvent() {} }))

export const problemsTable = (problems: readonly Problem[]): string =>
  table(
    ['PROBLEM', 'KEY', 'DETAIL'],
    problems.map(({ name, key, detail }) => [name, shownName(key) || '-', printable(detail)]),
  )
