// Four processes share one key of a SQLite file, and are frozen repeatedly. Tokens must rise and holders must not
// overlap (G2, G5). A lease cannot prevent a write after the last check, but the fence refuses it (G7).

import { join } from 'node:path'
import { DatabaseSync as Database } from '@photostructure/sqlite'
import { describe, expect, it } from 'vitest'
import { SOAK } from '../runner/soak.js'
import { pollRapidlyUntil } from '../servers/waiting.js'
import {
  extractGrants,
  extractPeriods,
  findOverlappingHolders,
  findStaleWrites,
  findTokenRegressions,
  type RegisterWrite,
} from './checkers.js'
import { createTempFolder, type Program, startProgram } from './harness.js'

const KEY = 'the-one'
const TTL_MS = 500
const FOR_MS = SOAK ? 60_000 : 4_000

function place() {
  const home = createTempFolder()
  const files = [join(home, 'leases.db'), join(home, 'app.db')]
  return {
    holder: (name: string, ...options: string[]) => startProgram('holder', [...files, name, ...options]),
    writes(): RegisterWrite[] {
      const db = new Database(join(home, 'app.db'))
      try {
        return db.prepare('SELECT register, token, holder FROM written ORDER BY seq').all() as RegisterWrite[]
      } finally {
        db.close()
      }
    },
  }
}

const grants = (programs: readonly Program[]) => extractGrants(programs.flatMap(({ output: said }) => said))
const periods = (programs: readonly Program[]) => extractPeriods(programs.flatMap(({ output: said }) => said))

/** A holder checks its lease and is frozen. Another process takes the key and writes. Then the first one writes. */
async function frozenBetweenCheckAndWrite(first: Program, second: Program): Promise<void> {
  // With frequent renewals, a stall of two seconds does not end the lease before the check.
  await first.request('acquire', { key: KEY, ttlMs: 2_500, renewEveryMs: 100 })
  const checked = await first.request('check', { key: KEY, freeze: true })
  expect(checked.held).toBe(true)
  await first.waitUntilFrozen()
  const taken = await second.request('acquire', { key: KEY, ttlMs: 60_000, waitMs: 20_000 })
  expect(taken.is).toBe('granted')
  expect(await second.request('write', { key: KEY })).toMatchObject({ fenced: 'admitted' })
  const answer = first.send('write', { key: KEY })
  first.thaw()
  const wrote = await first.waitForLine('its late write', (line) => line.re === answer)
  expect(wrote.fenced).toBe('stale')
}

describe('a holder that is frozen', () => {
  it('between its check and its write: the plain register is overwritten, the fenced one is not (G7)', async () => {
    const { holder, writes } = place()
    const [first, second] = [await holder('first'), await holder('second')]
    await frozenBetweenCheckAndWrite(first, second)
    expect(await first.request('check', { key: KEY })).toMatchObject({ held: false, remainingMs: 0 })
    expect(findStaleWrites(writes(), 'fenced')).toEqual([])
    expect(findStaleWrites(writes(), 'plain')).toHaveLength(1)
  })

  it('and ignores its deadline overlaps with the next holder, which the checker reports (control)', async () => {
    const { holder } = place()
    for (const [naive, seen] of [
      ['', 0],
      ['naive', 1],
    ] as const) {
      const [first, second] = [await holder('first', naive), await holder('second')]
      await frozenBetweenCheckAndWrite(first, second)
      await first.request('check', { key: KEY })
      await second.request('check', { key: KEY })
      await first.request('release', { key: KEY })
      await second.request('release', { key: KEY })
      expect(findOverlappingHolders(periods([first, second]))).toHaveLength(seen)
      await Promise.all([first.kill(), second.kill()])
    }
  })

  it(
    `again and again, for ${FOR_MS / 1000} s, among four: one holder at a time, tokens rise, the fence holds`,
    async () => {
      const { holder, writes } = place()
      // One after the other, because SQLite can refuse two processes that switch a new file to WAL at once.
      const programs: Program[] = []
      for (const name of ['frozen', 'second', 'third', 'fourth']) programs.push(await holder(name))
      const [victim, ...others] = programs as [Program, ...Program[]]
      for (const program of others) await program.request('work', { key: KEY, ttlMs: TTL_MS })
      await pollRapidlyUntil('each has had a turn', () => others.every((program) => grants([program]).length > 0))
      await victim.request('work', { key: KEY, ttlMs: TTL_MS, freezeEvery: 3 })

      const untilMs = performance.now() + FOR_MS
      let freezes = 0
      while (performance.now() < untilMs) {
        await victim.freeze()
        freezes++
        const [before, sinceMs] = [grants(others).length, performance.now()]
        // A process that is frozen inside a write transaction blocks all others, so this wait needs a time limit.
        await pollRapidlyUntil(
          'the others have gone on',
          () => grants(others).length >= before + 10 || performance.now() - sinceMs > 1_500,
        )
        victim.thaw()
        const own = grants([victim]).length
        await pollRapidlyUntil('the thawed one has had one to three turns', () => {
          if (grants([victim]).length > own + (freezes % 3)) return true
          victim.thaw()
          return false
        })
      }
      for (const program of programs) program.send('rest')
      const rested = await Promise.all(
        programs.map(async (program) => {
          program.thaw()
          return pollRapidlyUntil('all have stopped', () => {
            program.thaw()
            return program.output.find((line) => line.rested === true)
          })
        }),
      )

      const all = grants(programs)
      console.log(
        `${freezes} freezes; grants ${programs.map((program) => grants([program]).length).join(', ')}; ` +
          `plain overwritten ${findStaleWrites(writes(), 'plain').length} times; ` +
          `refused by the fence ${rested.map(({ stale }) => stale).join(', ')}; troubles ${JSON.stringify(rested.map(({ troubles }) => troubles))}`,
      )
      expect(freezes).toBeGreaterThan(0)
      for (const program of programs) expect(grants([program]).length).toBeGreaterThan(0)
      expect(findTokenRegressions(all)).toEqual([])
      expect(findOverlappingHolders(periods(programs))).toEqual([])
      expect(findStaleWrites(writes(), 'fenced')).toEqual([])
      if (SOAK) expect(findStaleWrites(writes(), 'plain')).not.toEqual([])
      for (const program of programs) expect(program.exit).toBe(undefined)
    },
    FOR_MS + 60_000,
  )
})
