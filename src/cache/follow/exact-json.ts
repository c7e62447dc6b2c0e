// Parses JSON without rounding its integers. A rounded id would invalidate the wrong key.

/** Like JSON.parse, but large integers become strings. */
export function parseJsonExactly(json: string): unknown {
  if (!/\d{16}/.test(json)) return JSON.parse(json)
  let isInString = false
  const quoted = json.replace(/\\.|"|-?\d[\d.eE+-]*/g, (token) => {
    if (token === '"') isInString = !isInString
    return !isInString && /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? `"${token}"` : token
  })
  return JSON.parse(quoted)
}
