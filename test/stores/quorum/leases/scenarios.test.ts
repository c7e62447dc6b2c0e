// @module-tag unit
// @module-tag soak/mutants
// Runs the failure scenarios with the real quorum, which must pass them all. Naive quorums with known flaws must fail
// some of them, which shows that the scenarios can detect those flaws.
import { beforeAll, describe, expect, it } from 'vitest'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { createNaiveQuorumFactory, KNOWN_FLAWS, NO_FLAWS } from './naive.js'
import { type Scenario, scenarios } from './scenarios.js'

const scenarioEntries: [string, Scenario][] = Object.entries(scenarios)

describe('a quorum', () => {
  for (const [id, { title, run }] of scenarioEntries) it(`${id}: ${title}`, () => run(quorumStore))
})

describe('naive quorums', { tags: 'soak-only' }, () => {
  const failedIdsByFlaw = new Map<string, string[]>()
  beforeAll(async () => {
    for (const [flawName, flaws] of [['no flaw', {}] as const, ...Object.entries(KNOWN_FLAWS)]) {
      const failedIds: string[] = []
      for (const [id, scenario] of scenarioEntries)
        await scenario.run(createNaiveQuorumFactory({ ...NO_FLAWS, ...flaws })).catch(() => failedIds.push(id))
      failedIdsByFlaw.set(flawName, failedIds)
    }
  })

  it('each naive quorum fails the scenarios of its flaw', () => {
    console.log([...failedIdsByFlaw].map(([flawName, failedIds]) => `${flawName}: ${failedIds.join(', ')}`).join('\n'))

    expect(failedIdsByFlaw.get('counts only the nodes that respond')).toContain('partition')
    expect(failedIdsByFlaw.get('treats half as a majority')).toEqual(
      expect.arrayContaining(['one of two', 'two of four']),
    )
    expect(failedIdsByFlaw.get('never withdraws a claim')).toEqual(
      expect.arrayContaining(['withdrawal', 'slow majority']),
    )
    expect(failedIdsByFlaw.get('never writes the token back')).toContain('write-back')
    expect(failedIdsByFlaw.get('ignores the elapsed time')).toContain('slow majority')
    expect(failedIdsByFlaw.get('waits for all nodes')).toContain('hung node')
    expect(failedIdsByFlaw.get('heals without a majority')).toContain('revival by healing')
  })

  it('every scenario is failed by some naive quorum', () => {
    const failedIds = new Set([...failedIdsByFlaw.values()].flat())
    const neverFailedIds = scenarioEntries.map(([id]) => id).filter((id) => !failedIds.has(id))

    expect(neverFailedIds).toEqual([])
  })

  it('a naive quorum without flaws fails only split votes, which need a tie-break', () => {
    expect(failedIdsByFlaw.get('no flaw')).toEqual(['split vote', 'even split'])
  })
})
