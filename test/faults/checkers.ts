// Checks the histories that the test processes report. The functions are pure, so they can be tested themselves.
import type { OutputLine } from './harness.js'

/** A period, on the machine's monotonic clock, at whose start and end a process considered itself the holder. */
export interface HoldingPeriod {
  readonly token: number
  readonly holder: string
  readonly fromUs: number
  readonly untilUs: number
}

/** A grant, with the times of its request and its reply. */
export interface TimedGrant {
  /** The key. */
  readonly granted: string
  readonly token: number
  readonly holder: string
  readonly askedUs: number
  readonly answeredUs: number
}

/** A write to a register, in the order in which the database committed them. */
export interface RegisterWrite {
  readonly register: string
  readonly token: number
  readonly holder: string
}

export const extractPeriods = (output: readonly OutputLine[]): HoldingPeriod[] =>
  output.filter((line) => 'period' in line) as unknown as HoldingPeriod[]
export const extractGrants = (output: readonly OutputLine[]): TimedGrant[] =>
  output.filter((line) => 'granted' in line) as unknown as TimedGrant[]

/** Lists the pairs of processes that considered themselves the holder at the same time (G5). */
export function findOverlappingHolders(periods: readonly HoldingPeriod[]): string[] {
  const sorted = [...periods].sort((a, b) => a.fromUs - b.fromUs)
  const violations: string[] = []
  let lastToEnd: HoldingPeriod | undefined
  for (const period of sorted) {
    if (lastToEnd !== undefined && period.fromUs < lastToEnd.untilUs && period.token !== lastToEnd.token) {
      const overlapMs = (Math.min(lastToEnd.untilUs, period.untilUs) - period.fromUs) / 1000
      violations.push(
        `${lastToEnd.holder} (${lastToEnd.token}) and ${period.holder} (${period.token}) for ${overlapMs.toFixed(3)} ms`,
      )
    }
    if (lastToEnd === undefined || period.untilUs > lastToEnd.untilUs) lastToEnd = period
  }
  return violations
}

/** Lists grants whose tokens do not rise over time (G2). Concurrent grants may have either order. */
export function findTokenRegressions(grants: readonly TimedGrant[]): string[] {
  const byToken = [...grants].sort((a, b) => a.token - b.token)
  const violations: string[] = []
  // The reply with a token must come after the requests of all lower tokens.
  let lastRequested: TimedGrant | undefined
  for (const grant of byToken) {
    if (lastRequested !== undefined && grant.token === lastRequested.token)
      violations.push(`${grant.token} was granted twice`)
    if (lastRequested !== undefined && grant.answeredUs < lastRequested.askedUs)
      violations.push(`${grant.token} was granted before ${lastRequested.token} was asked for`)
    if (lastRequested === undefined || grant.askedUs > lastRequested.askedUs) lastRequested = grant
  }
  return violations
}

/** Lists writes that replaced one with a higher token. A fenced register must have none (G7). */
export function findStaleWrites(writes: readonly RegisterWrite[], register: string): string[] {
  const violations: string[] = []
  let highest: RegisterWrite | undefined
  for (const write of writes) {
    if (write.register !== register) continue
    if (highest !== undefined && write.token < highest.token)
      violations.push(`${write.holder} (${write.token}) after ${highest.holder} (${highest.token})`)
    if (highest === undefined || write.token > highest.token) highest = write
  }
  return violations
}
