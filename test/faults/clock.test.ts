// Steps the machine's clock, which the SQLite store reads, while leases are held. After a step back there must be one
// holder, and leases must still expire. A step forward expires leases early: holders notice, and the fence holds.
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { pollRapidlyUntil } from '../servers/waiting.js'
import { extractGrants, extractPeriods, findOverlappingHolders, findTokenRegressions } from './checkers.js'
import { createTempFolder, FakeClock, type Program, startProgram } from './harness.js'

const KEY = 'k'
const HOUR_S = 3_600
const TTL_MS = 2_500

async function two() {
  const home = createTempFolder()
  const clock = new FakeClock(home)
  const files = [join(home, 'leases.db'), join(home, 'app.db')]
  const first = await startProgram('holder', [...files, 'first'], { clock })
  const second = await startProgram('holder', [...files, 'second'], { clock })
  return { clock, first, second }
}

/** Stops the holders, and checks the histories of all processes. */
async function expectSound(programs: Program[], holding = programs): Promise<void> {
  for (const program of holding) await program.request('release', { key: KEY })
  const said = programs.flatMap((program) => program.output)
  expect(extractPeriods(said).length).toBeGreaterThan(0)
  expect(findOverlappingHolders(extractPeriods(said))).toEqual([])
  expect(findTokenRegressions(extractGrants(said))).toEqual([])
  for (const program of programs) expect(program.stderr).toBe('')
}

describe('the clock of the machine', () => {
  it('the test programs see the stepped clock (control)', async () => {
    const { clock, first } = await two()
    const before = Number((await first.request('time')).wallMs)
    clock.stepClock(-HOUR_S)
    const back = Number((await first.request('time')).wallMs)
    clock.stepClock(2 * HOUR_S)
    const forward = Number((await first.request('time')).wallMs)
    expect([back < before - 3_000_000, forward > before + 3_000_000]).toEqual([true, true])
  })

  it('set back by an hour: the holder keeps its lease for several ttls, and no other process gets it', async () => {
    const { clock, first, second } = await two()
    // With frequent renewals, the lease survives a stall of two seconds.
    const held = await first.request('acquire', { key: KEY, ttlMs: TTL_MS, renewEveryMs: 100 })
    clock.stepClock(-HOUR_S)
    // Wait for two ttls, after which a store that miscounts would have freed the key.
    const refused = await second.request('acquire', { key: KEY, ttlMs: TTL_MS, waitMs: 2 * TTL_MS })
    expect(refused).toMatchObject({ is: 'failed', code: 'LEASE_HELD' })
    expect(await first.request('check', { key: KEY })).toMatchObject({ held: true })
    await first.request('release', { key: KEY })
    const taken = await second.request('acquire', { key: KEY, ttlMs: 60_000, waitMs: 20_000 })
    expect(taken.is).toBe('granted')
    expect(taken.token).toBeGreaterThan(Number(held.token))
    // The second process may have released before it checked `held` twice, and then reports no period.
    await expectSound([first, second], [second])
  })

  it('set back by an hour: the lease of a dead holder still expires after its ttl', async () => {
    const { clock, first, second } = await two()
    const held = await first.request('acquire', { key: KEY, ttlMs: TTL_MS })
    // The holder freezes itself. Frozen from outside, it could be in a write, and would keep the file locked.
    await first.request('check', { key: KEY, freeze: true })
    await first.waitUntilFrozen()
    clock.stepClock(-HOUR_S)
    const askedMs = performance.now()
    const taken = await second.request('acquire', { key: KEY, ttlMs: 60_000, waitMs: 60_000 }, 60_000)
    expect(taken.is).toBe('granted')
    expect(performance.now() - askedMs).toBeLessThan(30_000)
    expect(taken.token).toBeGreaterThan(Number(held.token))
    first.thaw()
    expect(await first.request('check', { key: KEY })).toMatchObject({ held: false })
    expect(await second.request('write', { key: KEY })).toMatchObject({ fenced: 'admitted' })
    expect(await first.request('write', { key: KEY })).toMatchObject({ fenced: 'stale' })
    await expectSound([first, second])
  })

  it('set back by an hour repeatedly: tokens rise, and there is one holder at a time', async () => {
    const { clock, first, second } = await two()
    for (const program of [first, second]) await program.request('work', { key: KEY, ttlMs: TTL_MS })
    const grants = () => extractGrants([...first.output, ...second.output])
    for (let step = 0; step < 4; step++) {
      const before = grants().length
      await pollRapidlyUntil('both go on', () => grants().length > before + 6)
      clock.stepClock(-HOUR_S)
    }
    for (const program of [first, second]) program.send('rest')
    for (const program of [first, second]) await program.waitForLine('it rests', ({ rested }) => rested === true)
    const said = [...first.output, ...second.output]
    expect(findOverlappingHolders(extractPeriods(said))).toEqual([])
    expect(findTokenRegressions(extractGrants(said))).toEqual([])
  })

  it('set forward by an hour: the holder notices, the next is let in, and the fence refuses the first', async () => {
    const { clock, first, second } = await two()
    const held = await first.request('acquire', { key: KEY, ttlMs: 60_000 })
    clock.stepClock(HOUR_S)
    await first.waitForLine('the loss', ({ lost, token }) => lost !== undefined && token === held.token, 20_000)
    expect(await first.request('check', { key: KEY })).toMatchObject({ held: false })
    const taken = await second.request('acquire', { key: KEY, ttlMs: 60_000 })
    expect(taken.is).toBe('granted')
    expect(taken.token).toBeGreaterThan(Number(held.token))
    expect(await second.request('write', { key: KEY })).toMatchObject({ fenced: 'admitted' })
    expect(await first.request('write', { key: KEY })).toMatchObject({ fenced: 'stale' })
    await expectSound([first, second])
  })
})
