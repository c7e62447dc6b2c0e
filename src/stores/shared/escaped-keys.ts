// Decodes escaped keys. Some stores allow only a few characters in a name, so all other bytes of a key are escaped.

/** `ignoreBOM` keeps a byte order mark at the start of a key. */
const decoder = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true })

/**
 * An escaped byte is `marker` followed by two hexadecimal digits. Returns the decoded key, or undefined if its bytes
 * are not valid UTF-8.
 */
export function unescapeKey(text: string, marker: string): string | undefined {
  const bytes: number[] = []
  for (let index = 0; index < text.length; index++) {
    if (text[index] !== marker) bytes.push(text.charCodeAt(index))
    else {
      bytes.push(Number.parseInt(text.slice(index + 1, index + 3), 16))
      index += 2
    }
  }
  try {
    return decoder.decode(Uint8Array.from(bytes))
  } catch {
    return undefined
  }
}
