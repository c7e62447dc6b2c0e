// One process takes over a key from another that shuts down gracefully, or is killed (G2, G12).
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { extractGrants } from './checkers.js'
import { createTempFolder, startProgram } from './harness.js'

const KEY = 'k'

/** Starts two processes of programs/holder.mjs that share their SQLite files. */
async function startTwoHolders() {
  const folder = createTempFolder()
  const files = [join(folder, 'leases.db'), join(folder, 'app.db')]
  return {
    first: await startProgram('holder', [...files, 'first']),
    second: await startProgram('holder', [...files, 'second']),
  }
}

describe('a holder that exits', () => {
  it('after SIGTERM, the holder keeps its lease until its work has ended, and then the next one starts (G12)', async () => {
    const { first, second } = await startTwoHolders()
    // The TTL is far longer than the test, so only a release can free the key.
    first.send('hold', { key: KEY, ttlMs: 600_000, windDownMs: 500 })
    const firstStart = await first.waitForLine('its work starts', ({ holding }) => holding === KEY)
    second.send('hold', { key: KEY, ttlMs: 600_000, windDownMs: 0, waitMs: 60_000 })

    const exit = await first.stop()

    expect(exit).toEqual({ code: 0, signal: null })
    expect(first.output).toContainEqual({ abortedBy: 'closing', heldStill: true })
    const firstEnd = await first.waitForLine('its work ends', ({ workEnded }) => workEnded === KEY)
    expect(firstEnd.heldStill).toBe(true)

    const secondStart = await second.waitForLine('its work starts', ({ holding }) => holding === KEY)
    expect(Number(secondStart.atUs)).toBeGreaterThan(Number(firstEnd.atUs))
    expect(secondStart.token).toBeGreaterThan(Number(firstStart.token))
  })

  it('after SIGKILL, the next process gets the key only when the TTL has expired, with a higher token', async () => {
    const { first, second } = await startTwoHolders()
    const ttlMs = 2_000
    const firstGrant = await first.request('acquire', { key: KEY, ttlMs, waitMs: 20_000 })
    const lastCheck = await first.request('check', { key: KEY })

    await first.kill()
    // The wait ends before the default TTL of 30 s would, so a lease that ignored `ttlMs` is not granted in time.
    const secondGrant = await second.request('acquire', { key: KEY, ttlMs: 600_000, waitMs: ttlMs + 15_000 }, 60_000)

    expect(secondGrant.is).toBe('granted')
    expect(secondGrant.token).toBeGreaterThan(Number(firstGrant.token))
    const [timedGrant] = extractGrants(second.output)
    const checkToGrantMs = (Number(timedGrant?.answeredUs) - Number(lastCheck.atUs)) / 1000
    expect(checkToGrantMs).toBeGreaterThan(Number(lastCheck.remainingMs))
  })
})
