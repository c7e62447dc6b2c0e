// The suite itself under test: a case about a fault that no naive store fails proves nothing.
import { describe, expect, it } from 'vitest'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { checkConformance, conformance, faultyStore, VirtualClock } from '../../../src/testing/index.js'
import { behaviourWithFault, naiveFaults } from './naive-faults.js'
import { correctBehaviour, createNaiveTarget } from './naive-store.js'

/** Which cases a store with this behaviour fails. */
async function failuresOf(behaviour: Parameters<typeof createNaiveTarget>[0]): Promise<Set<string>> {
  const results = await checkConformance(() => createNaiveTarget(behaviour))
  return new Set(results.flatMap((result) => (result.outcome === 'failed' ? [result.case.id] : [])))
}

describe('conformance', async () => {
  const failures = new Map<string, Set<string>>()
  for (const name of Object.keys(naiveFaults)) failures.set(name, await failuresOf(behaviourWithFault(name)))
  const failing = (id: string) => [...failures].flatMap(([name, failed]) => (failed.has(id) ? [name] : []))

  it('every case has a unique id that starts with its guarantee', () => {
    expect(new Set(conformance.map((one) => one.id)).size).toBe(conformance.length)
    for (const one of conformance) expect(one.id.startsWith(`${one.guarantee}-`), one.id).toBe(true)
  })

  it('a correct store passes every case, and none is skipped', async () => {
    const results = await checkConformance(() => createNaiveTarget(correctBehaviour))
    for (const result of results)
      expect([result.case.id, result.outcome, 'error' in result && result.error]).toEqual([
        result.case.id,
        'passed',
        false,
      ])
  })

  it('a store that rounds TTLs up to seconds passes every case', async () => {
    const roundedUp = <Request extends { ttlMs: number }>(request: Request) => ({
      ...request,
      ttlMs: Math.ceil(request.ttlMs / 1_000) * 1_000,
    })
    const failed = await failuresOf({
      ...correctBehaviour,
      wrap: (store) => ({
        capabilities: { ...store.capabilities, ttlMsGrain: 1_000 },
        acquire: (request) => store.acquire(roundedUp(request)),
        renew: (leases) => store.renew(leases.map(roundedUp)),
      }),
    })
    expect([...failed]).toEqual([])
  })

  it('a store whose calls take a minute of virtual time passes the case about the whole TTL', async () => {
    const clock = new VirtualClock()
    const store = faultyStore(memoryStore({ clock }), { clock, faults: () => ({ delayAfterMs: 60_000 }) })
    const cases = conformance.filter(({ id }) => id === 'G1-lease-lasts-its-ttl')
    const results = checkConformance(() => ({ store, passMs: (ms) => clock.advance(ms) }), cases)
    expect(await clock.advanceUntil(results, 3_600_000)).toMatchObject([{ outcome: 'passed' }])
  })

  it('every case about a fault is failed by a store with a single fault', () => {
    const single = (id: string) => failing(id).filter((name) => !name.startsWith('the usual'))
    expect(conformance.filter((one) => one.aboutFault && single(one.id).length === 0).map((one) => one.id)).toEqual([])
  })

  it('every faulty store fails a case', () => {
    expect([...failures].filter(([, failed]) => failed.size === 0).map(([name]) => name)).toEqual([])
  })

  it('the faulty stores pass the basic cases', () => {
    const plain = conformance.filter((one) => !one.aboutFault).map((one) => one.id)
    const wronged = [...failures].flatMap(([name, failed]) =>
      plain.filter((id) => failed.has(id)).map((id) => `${name}: ${id}`),
    )
    expect(wronged).toEqual([])
  })
})
