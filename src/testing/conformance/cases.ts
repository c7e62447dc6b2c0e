// All cases, in the order of the guarantees.
import type { CaseDefinition, ConformanceCase, ConformanceNeed, Guarantee } from './case.js'
import { exclusion } from './exclusion.js'
import { expiry } from './expiry.js'
import { failures } from './failures.js'
import { handover } from './handover.js'
import { lastRenewal } from './last-renewal.js'
import { limit } from './limit.js'
import { limitQueue } from './limit-queue.js'
import { localHandover } from './local-handover.js'
import { names } from './names.js'
import { queue } from './queue.js'
import { records } from './records.js'
import { renewals } from './renewals.js'
import { repeats } from './repeats.js'
import { revocation } from './revocation.js'
import { staleWaiters } from './stale-waiters.js'
import { tokens } from './tokens.js'
import { watching } from './watching.js'
import { wholeTtl } from './whole-ttl.js'
import { withdrawal } from './withdrawal.js'

/** The conformance cases: one for each requirement of the store contract. */
export const conformance: readonly ConformanceCase[] = [
  ...defineCases(exclusion),
  ...defineCases(wholeTtl),
  ...defineCases(tokens),
  ...defineCases(repeats),
  ...defineCases(expiry),
  ...defineCases(renewals),
  ...defineCases(lastRenewal, ['lastRenewal']),
  ...defineCases(withdrawal),
  ...defineCases(handover),
  ...defineCases(revocation),
  ...defineCases(queue, ['fair']),
  ...defineCases(staleWaiters, ['fair']),
  ...defineCases(watching, ['watch']),
  ...defineCases(localHandover, ['successors']),
  ...defineCases(limit, ['limit']),
  ...defineCases(limitQueue, ['limit', 'fair']),
  ...defineCases(names),
  ...defineCases(records),
  ...defineCases(failures),
]

/** `needs` lists the features that all of these cases require, in addition to their own. */
function defineCases(definitions: readonly CaseDefinition[], needs?: readonly ConformanceNeed[]): ConformanceCase[] {
  return definitions.map((definition) => ({
    aboutFault: true,
    ...definition,
    guarantee: definition.id.split('-')[0] as Guarantee,
    ...(needs === undefined ? {} : { needs: [...needs, ...(definition.needs ?? [])] }),
    run: (world) => definition.run(world, world.claims()),
  }))
}
