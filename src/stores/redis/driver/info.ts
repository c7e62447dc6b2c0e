// Parses the reply to INFO, in which a server describes its version, settings and state.

/** The fields by name. Some Redis-compatible servers lack a field. */
export type ServerInfo = ReadonlyMap<string, string>

/** Parses the `name:value` lines of INFO and CLUSTER INFO. */
export function parseInfoLines(text: string): ServerInfo {
  const lines = text.split(/\r?\n/).flatMap((line) => {
    const colon = line.indexOf(':')
    return colon > 0 ? [[line.slice(0, colon), line.slice(colon + 1)] as const] : []
  })
  return new Map(lines)
}
