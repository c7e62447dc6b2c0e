// Parses JSON without rounding its integers. A rounded id would invalidate the wrong key.

/** Like JSON.parse, but large integers become strings. */
export function parseJsonExactly(json: string): unknown {
  // An unsafe integer has at least 16 digits.
  if (!/\d{16}/.test(json)) return JSON.parse(json)

  // A token is an escape sequence (so that `\"` does not end a string), a quote, or a number.
  let isInString = false
  const quoted = json.replace(/\\.|"|-?\d[\d.eE+-]*/g, (token) => {
    if (token === '"') isInString = !isInString
    return !isInString && /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? `"${token}"` : token
  })
  return JSON.parse(quoted)
}
