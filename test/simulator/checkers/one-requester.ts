// Checks that a process asks the store for a key with one claim at a time. The callers of a process wait in a local
// queue, and only the caller at the front sends requests. Once a process has sent an acquire with a new claim, it must
// send no more acquires with the previous claim.
import type { History, Served, Violation } from '../history.js'

export function oneRequester({ facts }: History): Violation | undefined {
  /** The map key is `<process> <key> <claim>`. */
  const firstAcquires = new Map<string, Served>()
  const lastAcquires = new Map<string, Served>()
  for (const fact of facts) {
    if (fact.is !== 'served' || fact.verb !== 'acquire') continue
    const { copy: isNetworkDuplicate, told: isLocalHandover, sent: sequenceNumber } = fact
    if (isNetworkDuplicate || isLocalHandover === true) continue

    const claimId = `${fact.process} ${fact.key} ${fact.claim}`
    const first = firstAcquires.get(claimId)
    const last = lastAcquires.get(claimId)
    if (first === undefined || sequenceNumber <= first.sent) firstAcquires.set(claimId, fact)
    if (sequenceNumber >= (last?.sent ?? 0)) lastAcquires.set(claimId, fact)
  }

  const latestByProcessAndKey = new Map<string, Served>()
  const claimsInSendingOrder = [...firstAcquires].sort(([, a], [, b]) => a.sent - b.sent)
  for (const [claimId, firstAcquire] of claimsInSendingOrder) {
    const processAndKey = `${firstAcquire.process} ${firstAcquire.key}`
    const previousAcquire = latestByProcessAndKey.get(processAndKey)
    if (previousAcquire !== undefined && previousAcquire.sent > firstAcquire.sent)
      return {
        guarantee: 'G8',
        what: `${firstAcquire.process} asks for ${firstAcquire.key} with two claims at a time`,
        first: firstAcquire,
        second: previousAcquire,
      }
    const lastAcquire = lastAcquires.get(claimId)
    if (lastAcquire !== undefined) latestByProcessAndKey.set(processAndKey, lastAcquire)
  }
  return undefined
}
