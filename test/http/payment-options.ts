// Extracts the middleware options for payments from the guides and examples, so that tests run the published code.
import { readFileSync } from 'node:fs'

/** Returns the `decide` and `onUnknown` lines of a file, whose path is relative to the repository. */
export function readPaymentOptions(path: string): string {
  const text = readFileSync(new URL(`../../${path}`, import.meta.url), 'utf8')
  const lines = /decide: .+\n *onUnknown: .+/.exec(text)?.[0]
  if (lines === undefined) throw new Error(`${path} does not print decide and onUnknown`)
  return lines
}
