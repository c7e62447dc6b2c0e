// Tests the conformance suite itself. Correct stores must pass it, and each store with a deliberate fault must fail
// it. A case that is meant to catch a fault proves nothing unless one of those stores fails that case.
import { describe, expect, it } from 'vitest'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { checkConformance, conformance, faultyStore, VirtualClock } from '../../../src/testing/index.js'
import { behaviourWithFault, naiveFaults } from './naive-faults.js'
import { correctBehaviour, createNaiveTarget, type StoreBehaviour } from './naive-store.js'

/** Runs the suite on a store with this behaviour, and returns the ids of the cases that it fails. */
async function findFailedCases(behaviour: StoreBehaviour): Promise<Set<string>> {
  const results = await checkConformance(() => createNaiveTarget(behaviour))
  return new Set(results.flatMap((result) => (result.outcome === 'failed' ? [result.case.id] : [])))
}

describe('conformance', async () => {
  const failedIdsByFault = new Map<string, Set<string>>()
  for (const fault of Object.keys(naiveFaults))
    failedIdsByFault.set(fault, await findFailedCases(behaviourWithFault(fault)))
  const faultsCaughtBy = (caseId: string) =>
    [...failedIdsByFault].flatMap(([fault, failedIds]) => (failedIds.has(caseId) ? [fault] : []))

  it('every case has a unique id that starts with its guarantee', () => {
    expect(new Set(conformance.map(({ id }) => id)).size).toBe(conformance.length)
    for (const { id, guarantee } of conformance) expect(id.startsWith(`${guarantee}-`), id).toBe(true)
  })

  it('a correct store passes every case, and none is skipped', async () => {
    const results = await checkConformance(() => createNaiveTarget(correctBehaviour))

    for (const result of results) {
      // The error is checked first, because it says why a case failed.
      expect('error' in result && result.error, result.case.id).toBe(false)
      expect(result.outcome, result.case.id).toBe('passed')
    }
  })

  it('a store that rounds TTLs up to seconds passes every case', async () => {
    const roundTtlUp = <Request extends { ttlMs: number }>(request: Request) => ({
      ...request,
      ttlMs: Math.ceil(request.ttlMs / 1_000) * 1_000,
    })

    const failedIds = await findFailedCases({
      ...correctBehaviour,
      wrap: (store) => ({
        capabilities: { ...store.capabilities, ttlMsGrain: 1_000 },
        acquire: (request) => store.acquire(roundTtlUp(request)),
        renew: (leases) => store.renew(leases.map(roundTtlUp)),
      }),
    })

    expect([...failedIds]).toEqual([])
  })

  it('a store whose calls each take a minute passes the case that a lease lasts its whole TTL', async () => {
    const clock = new VirtualClock()
    const store = faultyStore(memoryStore({ clock }), { clock, faults: () => ({ delayAfterMs: 60_000 }) })
    const cases = conformance.filter(({ id }) => id === 'G1-lease-lasts-its-ttl')

    const results = checkConformance(() => ({ store, passMs: (ms) => clock.advance(ms) }), cases)

    expect(await clock.advanceUntil(results, 3_600_000)).toMatchObject([{ outcome: 'passed' }])
  })

  it('every case that is marked aboutFault catches a store with a single fault', () => {
    // The two typical home-made locks do not count, because each has many faults.
    const singleFaultsCaughtBy = (caseId: string) =>
      faultsCaughtBy(caseId).filter((fault) => !fault.startsWith('a typical'))

    const unprovenCases = conformance.filter(
      ({ id, aboutFault }) => aboutFault && singleFaultsCaughtBy(id).length === 0,
    )

    expect(unprovenCases.map(({ id }) => id)).toEqual([])
  })

  it('every faulty store fails at least one case', () => {
    const uncaughtFaults = [...failedIdsByFault].filter(([, failedIds]) => failedIds.size === 0).map(([fault]) => fault)

    expect(uncaughtFaults).toEqual([])
  })

  it('every faulty store passes the basic cases, which are not marked aboutFault', () => {
    const basicCaseIds = conformance.filter(({ aboutFault }) => !aboutFault).map(({ id }) => id)

    const basicFailures = [...failedIdsByFault].flatMap(([fault, failedIds]) =>
      basicCaseIds.filter((id) => failedIds.has(id)).map((id) => `${fault}: ${id}`),
    )

    expect(basicFailures).toEqual([])
  })
})
