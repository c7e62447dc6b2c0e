// One process takes over from another that shuts down gracefully, or is killed (G2, G12).
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { extractGrants } from './checkers.js'
import { createTempFolder, startProgram } from './harness.js'

const KEY = 'k'

async function two() {
  const home = createTempFolder()
  const files = [join(home, 'leases.db'), join(home, 'app.db')]
  return {
    first: await startProgram('holder', [...files, 'first']),
    second: await startProgram('holder', [...files, 'second']),
  }
}

describe('a process that ends', () => {
  it('by SIGTERM drains: its work ends while it still holds, then the next one begins (G12)', async () => {
    const { first, second } = await two()
    // The ttl is far longer than the test, so only a release can free the key.
    first.send('hold', { key: KEY, ttlMs: 600_000, windDownMs: 500 })
    const holding = await first.waitForLine('it holds', ({ holding: key }) => key === KEY)
    second.send('hold', { key: KEY, ttlMs: 600_000, windDownMs: 0, waitMs: 60_000 })
    const exit = await first.stop()
    expect(exit).toEqual({ code: 0, signal: null })
    expect(first.output).toContainEqual({ abortedBy: 'closing', heldStill: true })
    const ended = await first.waitForLine('its work ended', ({ workEnded }) => workEnded === KEY)
    expect(ended.heldStill).toBe(true)
    const next = await second.waitForLine('it holds', ({ holding: key }) => key === KEY)
    expect(Number(next.atUs)).toBeGreaterThan(Number(ended.atUs))
    expect(next.token).toBeGreaterThan(Number(holding.token))
  })

  it('by SIGKILL: the next one gets the key only after the TTL has expired, with a higher token', async () => {
    const { first, second } = await two()
    const ttlMs = 2_000
    const held = await first.request('acquire', { key: KEY, ttlMs, waitMs: 20_000 })
    const died = await first.request('check', { key: KEY })
    await first.kill()
    // The wait ends before the default TTL of 30 s would, so a lease that ignored `ttlMs` is not granted in time.
    const taken = await second.request('acquire', { key: KEY, ttlMs: 600_000, waitMs: ttlMs + 15_000 }, 60_000)
    expect(taken.is).toBe('granted')
    expect(taken.token).toBeGreaterThan(Number(held.token))
    const [grant] = extractGrants(second.output)
    const afterMs = (Number(grant?.answeredUs) - Number(died.atUs)) / 1000
    expect(afterMs).toBeGreaterThan(Number(died.remainingMs))
  })
})
