// Sends SIGKILL at every statement of every operation, and at random moments. Afterwards the file must be intact,
// leases must expire after their ttl, and tokens must rise.

import { join } from 'node:path'
import { DatabaseSync as Database } from '@photostructure/sqlite'
import { describe, expect, it } from 'vitest'
import { sqliteStore } from '../../src/stores/sqlite/index.js'
import { VirtualClock } from '../../src/testing/index.js'
import { SOAK } from '../runner/soak.js'
import { pollRapidlyUntil } from '../servers/waiting.js'
import { createTempFolder, type Program, spawnProgram, startProgram } from './harness.js'

const KEY = 'k'
const TTL_MS = 10_000
const POLL_MS = 1_000
const ROUNDS = SOAK ? 200 : 8
/** A kill before a read is the same as one after the previous statement, so only the soak run tries it. */
const COUNTED = SOAK ? 'all' : 'writes'

/** The operations of programs/killed.mjs. */
const OPERATIONS = [
  'open',
  'acquire',
  'acquire with meta',
  'acquire, refused and queued',
  'acquire by the head of the queue',
  'handover',
  'renew',
  'release',
  'release to a queue',
  'withdraw',
  'revoke',
  'revoke with force',
  'acquire after the clock was set back',
  'prune',
] as const

const tokensOf = ({ output: said }: Program) => said.flatMap(({ token }) => (typeof token === 'number' ? [token] : []))

/** Checks that the file is intact, and that the key is granted with a higher token within one ttl and two polls. */
async function expectSound(path: string, dead: Program): Promise<void> {
  const db = new Database(path)
  try {
    expect(db.prepare('PRAGMA integrity_check').all()).toEqual([{ integrity_check: 'ok' }])
  } finally {
    db.close()
  }
  const clock = new VirtualClock({ wallMs: Date.now() })
  const store = sqliteStore({ path, Database, clock })
  try {
    const found = await store.inspect(KEY)
    if (found?.state === 'held') expect(found.remainingMs).toBeLessThanOrEqual(TTL_MS + 10_000) // the dead one's clock may have been ahead
    const tokens = [found?.token ?? 0, ...tokensOf(dead)]
    await clock.advance(TTL_MS + 2 * POLL_MS + 10_000)
    // A released claim is never granted again, and several rounds can use one file.
    const claim = `next after ${Math.max(...tokens)}`
    const granted = await store.acquire({ key: KEY, claim, holder: 'next', ttlMs: TTL_MS })
    expect(granted).toMatchObject({ is: 'granted' })
    expect(granted.token).toBeGreaterThan(Math.max(...tokens))
    expect(await store.release({ key: KEY, claim, token: granted.token, holder: '' })).toEqual({
      is: 'released',
    })
  } finally {
    await store.close()
  }
}

describe('SIGKILL', () => {
  for (const operation of OPERATIONS) {
    it(`before each statement of "${operation}", and after the last`, async () => {
      // The number of statements varies slightly between runs, so continue until the process survives.
      let nth = 1
      for (; ; nth++) {
        const path = join(createTempFolder(), 'leases.db')
        const dead = spawnProgram('killed', [path, operation, String(nth), 'before', COUNTED])
        const { code, signal } = await dead.exited
        await expectSound(path, dead)
        if (signal === 'SIGKILL') continue
        expect({ code, stderr: dead.stderr }).toEqual({ code: 0, stderr: '' })
        break
      }
      expect(nth).toBeGreaterThan(1)
      const path = join(createTempFolder(), 'leases.db')
      const dead = spawnProgram('killed', [path, operation, String(nth - 1), 'after', COUNTED])
      await dead.exited
      await expectSound(path, dead)
    })
  }

  it(
    `at any moment of a process that never rests, ${ROUNDS} times on one file`,
    async () => {
      const path = join(createTempFolder(), 'leases.db')
      let last = 0
      for (let round = 0; round < ROUNDS; round++) {
        const dead = await startProgram('killed', [path, 'hammer', '0', 'before', COUNTED])
        const after = 1 + ((round * 7) % 23)
        await pollRapidlyUntil(
          'it has been at it for a while',
          () => tokensOf(dead).length >= after || dead.exit !== undefined,
        )
        expect(dead.stderr).toBe('')
        await dead.kill()
        const tokens = tokensOf(dead)
        expect(tokens).toEqual([...tokens].sort((a, b) => a - b))
        expect(tokens[0]).toBeGreaterThan(last)
        last = Math.max(last, ...tokens)
        await expectSound(path, dead)
        const db = new Database(path)
        last = Math.max(
          last,
          Number((db.prepare('SELECT max(token) AS token FROM holdfast_lease').get() as { token: number }).token),
        )
        db.close()
      }
    },
    60_000 + ROUNDS * 2_000,
  )
})
