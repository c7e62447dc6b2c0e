// Warns about arguments that do not have the effect that their caller expects. Throwing instead would break existing
// applications that pass them.
import type { Clock } from './clock.js'
import { warn } from './warnings.js'

export function warnIgnoredArgument(clock: Clock, name: string, summary: string, nextStep: string): void {
  warn(clock, { code: 'HOLDFAST_ARGUMENT_IGNORED', key: name, summary, nextStep })
}

/** Catches values such as the string 'false' from an environment variable, which is truthy. */
export function warnUnlessBoolean(clock: Clock, name: string, value: unknown, countsAs = Boolean(value)): void {
  if (typeof value === 'boolean' || value === undefined) return
  warnIgnoredArgument(clock, name, `${name} is not a boolean, and counts as ${countsAs}`, 'Pass true or false')
}
