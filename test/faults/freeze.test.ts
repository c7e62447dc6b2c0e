// @module-tag soak/faults
// Processes share one key of a SQLite file, and one of them is frozen with SIGSTOP. Tokens must rise and holders must
// not overlap (G2, G5). A lease cannot prevent a stale write after the holder's last check, but the fence rejects it
// (G7). To show this, each write goes to two registers: `plain` without a fence, and `fenced` with one.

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
const DURATION_MS = SOAK ? 60_000 : 4_000

function createFixture() {
  const folder = createTempFolder()
  const files = [join(folder, 'leases.db'), join(folder, 'app.db')]
  return {
    startHolder: (name: string, ...options: string[]) => startProgram('holder', [...files, name, ...options]),
    readWrites(): RegisterWrite[] {
      const db = new Database(join(folder, 'app.db'))
      try {
        return db.prepare('SELECT register, token, holder FROM written ORDER BY seq').all() as RegisterWrite[]
      } finally {
        db.close()
      }
    },
  }
}

const collectGrants = (programs: readonly Program[]) => extractGrants(programs.flatMap(({ output }) => output))
const collectPeriods = (programs: readonly Program[]) => extractPeriods(programs.flatMap(({ output }) => output))

/**
 * Forces a stale write, and expects the fence to reject it:
 * 1. `first` checks that it holds the lease, and freezes itself.
 * 2. The lease expires, and `second` acquires the key and writes.
 * 3. `first` is thawed, and writes without another check.
 */
async function freezeBetweenCheckAndWrite(first: Program, second: Program): Promise<void> {
  // With frequent renewals, a stall of two seconds does not end the lease before the check.
  await first.request('acquire', { key: KEY, ttlMs: 2_500, renewEveryMs: 100 })
  const lastCheck = await first.request('check', { key: KEY, freeze: true })
  expect(lastCheck.held).toBe(true)
  await first.waitUntilFrozen()

  const secondGrant = await second.request('acquire', { key: KEY, ttlMs: 60_000, waitMs: 20_000 })
  expect(secondGrant.is).toBe('granted')
  expect(await second.request('write', { key: KEY })).toMatchObject({ fenced: 'admitted' })

  const writeId = first.send('write', { key: KEY })
  first.thaw()
  const staleWrite = await first.waitForLine('its stale write', (line) => line.re === writeId)
  expect(staleWrite.fenced).toBe('stale')
}

describe('SIGSTOP', () => {
  it('a holder frozen between its check and its write overwrites the plain register, not the fenced one (G7)', async () => {
    const { startHolder, readWrites } = createFixture()
    const first = await startHolder('first')
    const second = await startHolder('second')

    await freezeBetweenCheckAndWrite(first, second)

    expect(await first.request('check', { key: KEY })).toMatchObject({ held: false, remainingMs: 0 })
    expect(findStaleWrites(readWrites(), 'fenced')).toEqual([])
    expect(findStaleWrites(readWrites(), 'plain')).toHaveLength(1)
  })

  it('the checker reports an overlap with the next holder only if a frozen holder ignores its deadline (control)', async () => {
    const { startHolder } = createFixture()

    // A `naive` holder considers itself the holder until it releases.
    for (const [mode, expectedOverlaps] of [
      ['', 0],
      ['naive', 1],
    ] as const) {
      const first = await startHolder('first', mode)
      const second = await startHolder('second')
      await freezeBetweenCheckAndWrite(first, second)

      // A successful check extends the holding period of a process, and the release reports that period.
      await first.request('check', { key: KEY })
      await second.request('check', { key: KEY })
      await first.request('release', { key: KEY })
      await second.request('release', { key: KEY })

      expect(findOverlappingHolders(collectPeriods([first, second]))).toHaveLength(expectedOverlaps)
      await Promise.all([first.kill(), second.kill()])
    }
  })

  it(
    `while one of four processes keeps freezing for ${DURATION_MS / 1000} s, ` +
      'holders never overlap, tokens rise and the fence admits no stale write',
    async () => {
      const { startHolder, readWrites } = createFixture()
      // They start one after the other, because SQLite can refuse two processes that switch a new file to WAL at once.
      const programs: Program[] = []
      for (const name of ['frozen', 'second', 'third', 'fourth']) programs.push(await startHolder(name))
      const [victim, ...others] = programs as [Program, ...Program[]]

      for (const program of others) await program.request('startLoop', { key: KEY, ttlMs: TTL_MS })
      await pollRapidlyUntil('each of the others has had a grant', () =>
        others.every((program) => collectGrants([program]).length > 0),
      )
      // The test freezes the victim at arbitrary moments. In every third round, the victim also freezes itself between
      // a check and a write, so every wait for its progress has to keep thawing it.
      await victim.request('startLoop', { key: KEY, ttlMs: TTL_MS, freezeEvery: 3 })

      const endAtMs = performance.now() + DURATION_MS
      let freezes = 0
      while (performance.now() < endAtMs) {
        await victim.freeze()
        freezes++
        const otherGrantsBefore = collectGrants(others).length
        const frozenAtMs = performance.now()
        // A process that is frozen inside a write transaction blocks all others, so this wait needs a time limit.
        await pollRapidlyUntil(
          'the others have made progress',
          () => collectGrants(others).length >= otherGrantsBefore + 10 || performance.now() - frozenAtMs > 1_500,
        )

        victim.thaw()
        const victimGrantsBefore = collectGrants([victim]).length
        await pollRapidlyUntil('the victim has had one to three more grants', () => {
          if (collectGrants([victim]).length > victimGrantsBefore + (freezes % 3)) return true
          victim.thaw()
          return false
        })
      }

      for (const program of programs) program.send('stopLoop')
      const loopReports = await Promise.all(
        programs.map(async (program) => {
          program.thaw()
          return pollRapidlyUntil('the loop has stopped', () => {
            program.thaw()
            return program.output.find((line) => line.loopStopped === true)
          })
        }),
      )

      const allGrants = collectGrants(programs)
      console.log(
        `${freezes} freezes; grants ${programs.map((program) => collectGrants([program]).length).join(', ')}; ` +
          `plain overwritten ${findStaleWrites(readWrites(), 'plain').length} times; ` +
          `rejected by the fence ${loopReports.map(({ rejectedWrites }) => rejectedWrites).join(', ')}; ` +
          `errors ${JSON.stringify(loopReports.map(({ errorCounts }) => errorCounts))}`,
      )

      expect(freezes).toBeGreaterThan(0)
      for (const program of programs) expect(collectGrants([program]).length).toBeGreaterThan(0)
      expect(findTokenRegressions(allGrants)).toEqual([])
      expect(findOverlappingHolders(collectPeriods(programs))).toEqual([])
      expect(findStaleWrites(readWrites(), 'fenced')).toEqual([])
      // As a control, the long run must have caused stale writes for the fence to reject.
      if (SOAK) expect(findStaleWrites(readWrites(), 'plain')).not.toEqual([])
      for (const program of programs) expect(program.exit).toBe(undefined)
    },
    DURATION_MS + 60_000,
  )
})
