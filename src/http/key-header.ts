// Parses the `Idempotency-Key` header. The specification requires a string in double quotes, but many clients omit the
// quotes. Both forms are accepted: `"abc"` and `abc` are the same key.

const KEY_LENGTH_MAX = 255

/** The key in the header's value; undefined when it is malformed. */
export function parseIdempotencyKey(value: string): string | undefined {
  const trimmed = value.trim()
  // Quoted: printable ASCII, with `\"` and `\\` as escapes. Parameters, as in `"abc";x=1`, are ignored.
  // Unquoted: printable ASCII without spaces, double quotes, commas or semicolons.
  const quoted = /^"((?:[\x20\x21\x23-\x5b\x5d-\x7e]|\\["\\]){1,255})"[\t ]*(?:;[\x20-\x7e]*)?$/.exec(trimmed)
  const key = quoted
    ? (quoted[1] ?? '').replaceAll(/\\(["\\])/g, '$1')
    : /^[\x21\x23-\x2b\x2d-\x3a\x3c-\x7e]+$/.exec(trimmed)?.[0]
  return key === undefined || key === '' || key.length > KEY_LENGTH_MAX ? undefined : key
}
