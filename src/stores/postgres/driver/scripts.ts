// Wraps the statements that install a feature, so that they take effect together or not at all. A script for psql uses
// `begin` and `commit`. Inside a migration tool's transaction, that `commit` would end the transaction early, so a
// migration uses a `do` block instead.

/** Has no quote, delimiter or placeholder, because some tools look for those even inside comments. */
const COMMIT_NOTICE = '-- This script commits. For a migration tool, use the --migration flag of holdfast schema.'

export interface Installation {
  /** An SQL comment of one line, which names the feature and its version. */
  readonly heading?: string
  /** Ends with a semicolon. */
  readonly statements: string
}

/** The script has to commit, or psql with `AUTOCOMMIT` off would install nothing and still report success. */
export function asScript({ heading, statements }: Installation): string {
  const opening = heading === undefined ? `begin;\n${COMMIT_NOTICE}` : `${heading}\n${COMMIT_NOTICE}\nbegin;`
  return `${opening}\n${statements}\ncommit;\n`
}

export const asMigration = ({ heading, statements }: Installation): string =>
  heading === undefined ? asOneStatement(statements) : `${heading}\n${asOneStatement(statements)}`

/** Puts PL/pgSQL statements into a `do` block. */
export function asOneStatement(statements: string): string {
  let dollarQuote = '$holdfast$'
  while (statements.includes(dollarQuote)) dollarQuote = dollarQuote.replace('t', 't_')
  return `do ${dollarQuote} begin\n${statements}\nend ${dollarQuote};\n`
}
