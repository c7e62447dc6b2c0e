// @module-tag soak/faults
// Kills a process that uses the SQLite store with SIGKILL, at every statement of every operation and at arbitrary
// moments. Afterwards the file must be intact, leases must expire after their TTL, and tokens must rise.

import { join } from 'node:path'
import { DatabaseSync as Database } from '@photostructure/sqlite'
import { describe, expect, it } from 'vitest'
import { sqliteStore } from '../../src/stores/sqlite/index.js'
import { VirtualClock } from '../../src/testing/index.js'
import { SOAK } from '../runner/soak.js'
import { pollRapidlyUntil } from '../servers/waiting.js'
import { createTempFolder, type Program, spawnProgram, startProgram } from './harness.js'

// These three must match programs/killed.mjs.
const KEY = 'k'
const TTL_MS = 10_000
const POLL_MS = 1_000

/** The clock of the killed process may have been ahead of the test's. */
const CLOCK_MARGIN_MS = 10_000
const ROUNDS = SOAK ? 200 : 8
/** A kill before a read is the same as one after the previous statement, so only the soak run tries it. */
const COUNTED_STATEMENTS = SOAK ? 'all' : 'writes'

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

const grantedTokens = ({ output }: Program) => output.flatMap(({ token }) => (typeof token === 'number' ? [token] : []))

/** Checks that the file is intact, and that the key is granted with a higher token after one TTL and two polls. */
async function expectStoreRecovers(path: string, victim: Program): Promise<void> {
  const db = new Database(path)
  try {
    expect(db.prepare('PRAGMA integrity_check').all()).toEqual([{ integrity_check: 'ok' }])
  } finally {
    db.close()
  }

  const clock = new VirtualClock({ wallMs: Date.now() })
  const store = sqliteStore({ path, Database, clock })
  try {
    const record = await store.inspect(KEY)
    if (record?.state === 'held') expect(record.remainingMs).toBeLessThanOrEqual(TTL_MS + CLOCK_MARGIN_MS)
    const highestToken = Math.max(record?.token ?? 0, ...grantedTokens(victim))

    await clock.advance(TTL_MS + 2 * POLL_MS + CLOCK_MARGIN_MS)
    // The claim must be unique, because a released claim is never granted again, and several rounds can use one file.
    const claim = `next after ${highestToken}`
    const grant = await store.acquire({ key: KEY, claim, holder: 'next', ttlMs: TTL_MS })

    expect(grant).toMatchObject({ is: 'granted' })
    expect(grant.token).toBeGreaterThan(highestToken)
    expect(await store.release({ key: KEY, claim, token: grant.token, holder: '' })).toEqual({ is: 'released' })
  } finally {
    await store.close()
  }
}

describe('SIGKILL', () => {
  for (const operation of OPERATIONS) {
    it(`the store recovers from a kill before each statement of "${operation}", and after the last`, async () => {
      // The number of statements varies slightly between runs, so kill at later and later ones until a process survives.
      let statementNumber = 1
      for (; ; statementNumber++) {
        const path = join(createTempFolder(), 'leases.db')
        const victim = spawnProgram('killed', [path, operation, String(statementNumber), 'before', COUNTED_STATEMENTS])
        const { code, signal } = await victim.exited
        await expectStoreRecovers(path, victim)
        if (signal === 'SIGKILL') continue

        expect({ code, stderr: victim.stderr }).toEqual({ code: 0, stderr: '' })
        break
      }
      expect(statementNumber).toBeGreaterThan(1) // at least one process was killed

      const lastStatementNumber = statementNumber - 1
      const path = join(createTempFolder(), 'leases.db')
      const victim = spawnProgram('killed', [path, operation, String(lastStatementNumber), 'after', COUNTED_STATEMENTS])
      await victim.exited
      await expectStoreRecovers(path, victim)
    })
  }

  it(
    `the store recovers and tokens keep rising when a busy process is killed ${ROUNDS} times on one file`,
    async () => {
      const path = join(createTempFolder(), 'leases.db')
      let highestToken = 0

      for (let round = 0; round < ROUNDS; round++) {
        // With the statement number 0, the process never kills itself.
        const victim = await startProgram('killed', [path, 'hammer', '0', 'before', COUNTED_STATEMENTS])
        const grantsBeforeKill = 1 + ((round * 7) % 23) // varies from 1 to 23
        await pollRapidlyUntil(
          'the process has had enough grants',
          () => grantedTokens(victim).length >= grantsBeforeKill || victim.exit !== undefined,
        )
        expect(victim.stderr).toBe('')

        await victim.kill()

        const tokens = grantedTokens(victim)
        expect(tokens).toEqual([...tokens].sort((a, b) => a - b))
        expect(tokens[0]).toBeGreaterThan(highestToken)
        await expectStoreRecovers(path, victim)

        // The recovery check has had a grant too, and the next round must exceed its token.
        const db = new Database(path)
        const stored = db.prepare('SELECT max(token) AS token FROM holdfast_lease').get() as { token: number }
        highestToken = Math.max(highestToken, ...tokens, Number(stored.token))
        db.close()
      }
    },
    60_000 + ROUNDS * 2_000,
  )
})
