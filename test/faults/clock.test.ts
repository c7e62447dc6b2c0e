// Steps the machine's clock, which the SQLite store reads, while leases are held. After a step back there must be only
// one holder, and leases must still expire. A step forward expires leases early, so holders must notice the loss, and
// the fence must reject their writes.
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { pollRapidlyUntil } from '../servers/waiting.js'
import { extractGrants, extractPeriods, findOverlappingHolders, findTokenRegressions } from './checkers.js'
import { createTempFolder, FakeClock, type Program, startProgram } from './harness.js'

const KEY = 'k'
const HOUR_S = 3_600
const TTL_MS = 2_500

/** Starts two processes of programs/holder.mjs that share their SQLite files and a fake clock. */
async function startTwoHolders() {
  const folder = createTempFolder()
  const clock = new FakeClock(folder)
  const files = [join(folder, 'leases.db'), join(folder, 'app.db')]
  const first = await startProgram('holder', [...files, 'first'], { clock })
  const second = await startProgram('holder', [...files, 'second'], { clock })
  return { clock, first, second }
}

/** A process reports its holding period only when it releases, so `holders` release before the history is checked. */
async function releaseAndExpectValidHistory(programs: Program[], holders = programs): Promise<void> {
  for (const holder of holders) await holder.request('release', { key: KEY })

  const output = programs.flatMap((program) => program.output)
  expect(extractPeriods(output).length).toBeGreaterThan(0)
  expect(findOverlappingHolders(extractPeriods(output))).toEqual([])
  expect(findTokenRegressions(extractGrants(output))).toEqual([])
  for (const program of programs) expect(program.stderr).toBe('')
}

describe("steps of the machine's clock", () => {
  it('the test programs see a step of the fake clock in either direction (control)', async () => {
    const { clock, first } = await startTwoHolders()
    const beforeMs = Number((await first.request('time')).wallMs)

    clock.stepClock(-HOUR_S)
    const afterStepBackMs = Number((await first.request('time')).wallMs)
    clock.stepClock(2 * HOUR_S)
    const afterStepForwardMs = Number((await first.request('time')).wallMs)

    // The bounds are 50 minutes rather than an hour, because real time passes between the readings.
    expect(afterStepBackMs).toBeLessThan(beforeMs - 3_000_000)
    expect(afterStepForwardMs).toBeGreaterThan(beforeMs + 3_000_000)
  })

  it('after a step back by an hour, the holder keeps its lease for two TTLs, and no other process gets it', async () => {
    const { clock, first, second } = await startTwoHolders()
    // With frequent renewals, the lease survives a stall of two seconds.
    const firstGrant = await first.request('acquire', { key: KEY, ttlMs: TTL_MS, renewEveryMs: 100 })

    clock.stepClock(-HOUR_S)
    // Wait for two TTLs, after which a store that miscounts would have freed the key.
    const refusal = await second.request('acquire', { key: KEY, ttlMs: TTL_MS, waitMs: 2 * TTL_MS })
    expect(refusal).toMatchObject({ is: 'failed', code: 'LEASE_HELD' })
    expect(await first.request('check', { key: KEY })).toMatchObject({ held: true })

    await first.request('release', { key: KEY })
    const secondGrant = await second.request('acquire', { key: KEY, ttlMs: 60_000, waitMs: 20_000 })
    expect(secondGrant.is).toBe('granted')
    expect(secondGrant.token).toBeGreaterThan(Number(firstGrant.token))

    // The second process may have released before it checked `held` twice, and then reports no period.
    await releaseAndExpectValidHistory([first, second], [second])
  })

  it('after a step back by an hour, the lease of a frozen holder still expires without an hour of delay', async () => {
    const { clock, first, second } = await startTwoHolders()
    const firstGrant = await first.request('acquire', { key: KEY, ttlMs: TTL_MS })
    // The holder freezes itself. Frozen from outside, it could be in a write, and would keep the file locked.
    await first.request('check', { key: KEY, freeze: true })
    await first.waitUntilFrozen()

    clock.stepClock(-HOUR_S)
    const requestedAtMs = performance.now()
    const secondGrant = await second.request('acquire', { key: KEY, ttlMs: 60_000, waitMs: 60_000 }, 60_000)
    expect(secondGrant.is).toBe('granted')
    expect(performance.now() - requestedAtMs).toBeLessThan(30_000)
    expect(secondGrant.token).toBeGreaterThan(Number(firstGrant.token))

    first.thaw()
    expect(await first.request('check', { key: KEY })).toMatchObject({ held: false })
    expect(await second.request('write', { key: KEY })).toMatchObject({ fenced: 'admitted' })
    expect(await first.request('write', { key: KEY })).toMatchObject({ fenced: 'stale' })
    await releaseAndExpectValidHistory([first, second])
  })

  it('during repeated steps back by an hour, tokens rise and there is one holder at a time', async () => {
    const { clock, first, second } = await startTwoHolders()
    const countGrants = () => extractGrants([...first.output, ...second.output]).length
    for (const program of [first, second]) await program.request('startLoop', { key: KEY, ttlMs: TTL_MS })

    for (let step = 0; step < 4; step++) {
      const grantsBefore = countGrants()
      await pollRapidlyUntil('more grants', () => countGrants() > grantsBefore + 6)
      clock.stepClock(-HOUR_S)
    }
    for (const program of [first, second]) program.send('stopLoop')
    for (const program of [first, second])
      await program.waitForLine('the end of its loop', ({ loopStopped }) => loopStopped === true)

    const output = [...first.output, ...second.output]
    expect(findOverlappingHolders(extractPeriods(output))).toEqual([])
    expect(findTokenRegressions(extractGrants(output))).toEqual([])
  })

  it('after a step forward by an hour, the holder notices that it lost the key, and its write is fenced off', async () => {
    const { clock, first, second } = await startTwoHolders()
    const firstGrant = await first.request('acquire', { key: KEY, ttlMs: 60_000 })

    clock.stepClock(HOUR_S)
    await first.waitForLine('the loss', ({ lost, token }) => lost !== undefined && token === firstGrant.token, 20_000)
    expect(await first.request('check', { key: KEY })).toMatchObject({ held: false })

    const secondGrant = await second.request('acquire', { key: KEY, ttlMs: 60_000 })
    expect(secondGrant.is).toBe('granted')
    expect(secondGrant.token).toBeGreaterThan(Number(firstGrant.token))

    expect(await second.request('write', { key: KEY })).toMatchObject({ fenced: 'admitted' })
    expect(await first.request('write', { key: KEY })).toMatchObject({ fenced: 'stale' })
    await releaseAndExpectValidHistory([first, second])
  })
})
