// Builds the text of stored routines, so that the SQL reads as well in the database as in the source.
//
// Migration tools, proxies and drivers scan that text without parsing it. So an SQL comment has only ASCII, and no
// semicolon, quote or placeholder.
import { RESULT_CODE } from '../result-codes.js'

/** A template tag that indents each inserted fragment like the line in which it stands, and trims the result. */
export function sql(texts: TemplateStringsArray, ...fragments: readonly (string | number)[]): string {
  let result = ''
  let indent = ''
  for (const [index, text] of texts.entries()) {
    const lastBreak = text.lastIndexOf('\n')
    if (lastBreak !== -1) indent = /^ */.exec(text.slice(lastBreak + 1))?.[0] ?? ''
    result += text + String(fragments[index] ?? '').replaceAll(/\n(?!\n)/g, `\n${indent}`)
  }
  return result.trim()
}

export const commentedNumber = (value: number, meaning: string): string => `${value} /* ${meaning} */`

function toCommentedCodes<Name extends string>(codes: Readonly<Record<Name, number>>): Readonly<Record<Name, string>> {
  const entries = Object.entries<number>(codes).map(([name, code]) => [name, commentedNumber(code, name)])
  return Object.fromEntries(entries)
}

// The result codes, as SQL.
export const OK: string = commentedNumber(RESULT_CODE.ok, 'ok')
export const LOCKED: string = commentedNumber(RESULT_CODE.locked, 'locked')
export const NOT_HELD: string = commentedNumber(RESULT_CODE.notHeld, 'not held')
export const NO_TOKEN_LEFT: string = commentedNumber(RESULT_CODE.noTokenLeft, 'no token left')
export const REPLACED: string = commentedNumber(RESULT_CODE.replaced.yes, 'replaced')
export const REPLACES_NOTHING: string = commentedNumber(RESULT_CODE.replaced.notRequested, 'replaces nothing')
export const REFUSED = toCommentedCodes(RESULT_CODE.refused)
export const LOST = toCommentedCodes(RESULT_CODE.lost)

/** JavaScript would round a higher token. */
export const TOKEN_MAX: string = commentedNumber(Number.MAX_SAFE_INTEGER, '2^53 - 1')
