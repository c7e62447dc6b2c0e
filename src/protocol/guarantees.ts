// The names of the guarantees and assumptions, by their numbers in docs/guarantees.md.

export const GUARANTEE_NAMES: Readonly<Record<string, string>> = {
  G1: 'mutual exclusion',
  G2: 'increasing tokens',
  G3: 'safe retries',
  G4: 'final expiry',
  G5: 'local deadline',
  G6: 'no orphaned leases',
  G7: 'fencing',
  G8: 'polling fallback',
  G9: 'no background crashes',
  G10: 'no lost results',
  G11: 'exact keys',
  G12: 'graceful close',
  G13: 'distinct outcomes',
  A1: 'bounded clock drift',
  A2: 'no clock jumps',
  A3: 'durable store with one primary',
}
