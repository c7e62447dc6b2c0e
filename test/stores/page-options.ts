// Reads a client's options from a store's page, so that a test runs the options that users copy.
import { readFileSync } from 'node:fs'

/** Returns the object literal in the first call of `callee` on the page. */
export function readDocumentedOptions(store: string, callee: string): object {
  const page = readFileSync(new URL(`../../docs/stores/${store}.md`, import.meta.url), 'utf8')
  const [, literal] = new RegExp(`\\b${callee}\\([^{)]*(\\{[^}]*\\})`).exec(page) ?? []
  if (literal === undefined) throw new Error(`the page of ${store} passes no options to ${callee}`)
  return new Function(`return ${literal}`)()
}
