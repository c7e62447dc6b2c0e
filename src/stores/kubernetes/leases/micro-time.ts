// Formats and parses MicroTime. Kubernetes requires six fractional digits, and refuses the three that Date writes.

export function toMicroTime(us: number): string {
  const seconds = Math.floor(us / 1e6)
  const fraction = String(us - seconds * 1e6).padStart(6, '0')
  return `${new Date(seconds * 1e3).toISOString().slice(0, 19)}.${fraction}Z`
}

export function fromMicroTime(time: unknown): number | undefined {
  if (typeof time === 'string') {
    // Splits `2025-01-31T12:00:00.123456Z` at the fraction, of which `Date.parse` would keep only three digits.
    const [, dateTime, fraction = '', zone] = /^(.{19})(?:\.(\d+))?(Z|[+-]\d\d:\d\d)$/i.exec(time) ?? []
    const ms = Date.parse(`${dateTime}${zone}`)
    return Number.isNaN(ms) ? undefined : ms * 1e3 + Number(fraction.padEnd(6, '0').slice(0, 6))
  }
  const ms = time instanceof Date ? time.getTime() : Number.NaN
  return Number.isNaN(ms) ? undefined : ms * 1e3
}
