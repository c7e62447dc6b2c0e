// Parses the `Idempotency-Key` header. The specification requires a string in double quotes, but many clients omit the
// quotes. Both forms are accepted: `"abc"` and `abc` are the same key.

const KEY_LENGTH_MAX = 255

/** Printable ASCII, with `\"` and `\\` as escapes. Parameters, as in `"abc";x=1`, are ignored. */
const QUOTED_KEY = /^"((?:[\x20\x21\x23-\x5b\x5d-\x7e]|\\["\\]){1,255})"[\t ]*(?:;[\x20-\x7e]*)?$/
const ESCAPED_CHARACTER = /\\(["\\])/g
/** Printable ASCII without spaces, double quotes, commas or semicolons. */
const UNQUOTED_KEY = /^[\x21\x23-\x2b\x2d-\x3a\x3c-\x7e]+$/

export function parseIdempotencyKey(value: string): string | undefined {
  const key = extractKey(value.trim())
  const isMalformed = key === undefined || key === '' || key.length > KEY_LENGTH_MAX
  return isMalformed ? undefined : key
}

function extractKey(text: string): string | undefined {
  const [, quotedText] = QUOTED_KEY.exec(text) ?? []
  if (quotedText !== undefined) return quotedText.replaceAll(ESCAPED_CHARACTER, '$1')
  return UNQUOTED_KEY.test(text) ? text : undefined
}
