// Reads a server's clock from the Date header of an HTTP response.

/** The header is rounded down to whole seconds, so half a second is added. */
const ROUNDING_MS = 500

/**
 * Returns the server's time in ms, or NaN if the header is missing. `headers` is the `Headers` of `fetch`, or a plain
 * object with lower-case names.
 */
export function parseDateHeaderMs(headers: unknown): number {
  const source: { get?(name: string): unknown; readonly date?: unknown } = Object(headers)
  return Date.parse(String(typeof source.get === 'function' ? source.get('date') : source.date)) + ROUNDING_MS
}
