// Checks doctor's reading of a server's clock within the error that doctor reports, which grows on a busy machine.
import { expect } from 'vitest'

/**
 * `finding` is the level and the reading, as in "warning: 3000.2 ms ahead of this machine (±1.4 ms)". The reading may
 * differ from `aheadMs` by its stated error plus 200 ms.
 */
export function expectClockWarning(finding: string | undefined, aheadMs: number): void {
  const [, offsetMs, errorMs] = /^warning: (\S+) ms ahead of this machine \(±(\S+) ms\)$/.exec(finding ?? '') ?? []
  expect(Math.abs(Number(offsetMs) - aheadMs), finding).toBeLessThan(Number(errorMs) + 200)
}
