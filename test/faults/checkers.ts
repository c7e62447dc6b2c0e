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

export const extractPeriods = (said: readonly OutputLine[]): HoldingPeriod[] =>
  said.filter((line) => 'period' in line) as unknown as HoldingPeriod[]
export const extractGrants = (said: readonly OutputLine[]): TimedGrant[] =>
  said.filter((line) => 'granted' in line) as unknown as TimedGrant[]

/** Lists the pairs of processes that considered themselves the holder at the same time (G5). */
export function findOverlappingHolders(periods: readonly HoldingPeriod[]): string[] {
  const sorted = [...periods].sort((a, b) => a.fromUs - b.fromUs)
  const wrong: string[] = []
  let longest: HoldingPeriod | undefined
  for (const period of sorted) {
    if (longest !== undefined && period.fromUs < longest.untilUs && period.token !== longest.token) {
      const overlapMs = (Math.min(longest.untilUs, period.untilUs) - period.fromUs) / 1000
      wrong.push(
        `${longest.holder} (${longest.token}) and ${period.holder} (${period.token}) for ${overlapMs.toFixed(3)} ms`,
      )
    }
    if (longest === undefined || period.untilUs > longest.untilUs) longest = period
  }
  return wrong
}

/** Lists grants whose tokens do not rise over time (G2). Concurrent grants may have either order. */
export function findTokenRegressions(grants: readonly TimedGrant[]): string[] {
  const byToken = [...grants].sort((a, b) => a.token - b.token)
  const wrong: string[] = []
  // The reply with a token must come after the requests of all lower tokens.
  let latest: TimedGrant | undefined
  for (const grant of byToken) {
    if (latest !== undefined && grant.token === latest.token) wrong.push(`${grant.token} was granted twice`)
    if (latest !== undefined && grant.answeredUs < latest.askedUs)
      wrong.push(`${grant.token} was granted before ${latest.token} was asked for`)
    if (latest === undefined || grant.askedUs > latest.askedUs) latest = grant
  }
  return wrong
}

/** Lists writes that replaced one with a higher token. A fenced register must have none (G7). */
export function findStaleWrites(writes: readonly RegisterWrite[], register: string): string[] {
  const wrong: string[] = []
  let biggest: RegisterWrite | undefined
  for (const write of writes) {
    if (write.register !== register) continue
    if (biggest !== undefined && write.token < biggest.token)
      wrong.push(`${write.holder} (${write.token}) after ${biggest.holder} (${biggest.token})`)
    if (biggest === undefined || write.token > biggest.token) biggest = write
  }
  return wrong
}
