// Runs the scenarios with the real quorum, and with naive ones that must each fail some of them.
import { describe, expect, it } from 'vitest'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { createNaiveQuorumFactory, KNOWN_FLAWS, NO_FLAWS } from './naive.js'
import { type Scenario, scenarios } from './scenarios.js'

const all: [string, Scenario][] = Object.entries(scenarios)

describe('a quorum', () => {
  it.each(all)('%s', async (_, scenario) => scenario.run(quorumStore))
})

describe('naive quorums', async () => {
  const failures = new Map<string, string[]>()
  for (const [name, flaws] of [['good', {}] as const, ...Object.entries(KNOWN_FLAWS)]) {
    const failed: string[] = []
    for (const [id, scenario] of all)
      await scenario.run(createNaiveQuorumFactory({ ...NO_FLAWS, ...flaws })).catch(() => failed.push(id))
    failures.set(name, failed)
  }

  it('each naive quorum fails the scenarios of its flaw', () => {
    console.log([...failures].map(([name, failed]) => `${name}: ${failed.join(', ')}`).join('\n'))
    expect(failures.get('counts over the servers that answer')).toContain('partition')
    expect(failures.get('a majority is half')).toEqual(expect.arrayContaining(['one of two', 'two of four']))
    expect(failures.get('withdraws nothing')).toEqual(expect.arrayContaining(['withdrawal', 'slow majority']))
    expect(failures.get('writes nothing back')).toContain('write-back')
    expect(failures.get('never looks at the time')).toContain('slow majority')
    expect(failures.get('waits for all')).toContain('hung node')
    expect(failures.get('heals whatever the others say')).toContain('revival by healing')
  })

  it('every scenario is failed by some naive quorum', () => {
    const failed = new Set([...failures.values()].flat())
    expect(all.map(([id]) => id).filter((id) => !failed.has(id))).toEqual([])
  })

  it('a naive quorum without flaws fails only split votes, which need a tie-break', () => {
    expect(failures.get('good')).toEqual(['split vote', 'even split'])
  })
})
