// The tests of `fence.transaction` on a half-open connection. A proxy in front of a real server holds back a chosen
// statement, and the test then advances the virtual clock on which the fence's timeouts run.
import { expect, it, onTestFinished, vi } from 'vitest'
import { deferred } from '../../src/core/deferred.js'
import { FenceResponseTimeouts, RESPONSE_CLOCK_OPTION } from '../../src/fence/response-timeouts.js'
import type { FenceEvent } from '../../src/fence/wait-monitor.js'
import type { Grant } from '../../src/protocol/contract.js'
import { VirtualClock } from '../../src/testing/clock.js'
import { captureWarnings, hasNoEvent } from '../core/capture-warnings.js'
import { ServerProxy } from '../servers/address.js'
import { waitUntil } from '../servers/waiting.js'

type Work = (query: (sql: string) => PromiseLike<unknown>) => unknown

export interface Client {
  transaction(grant: Grant, work?: Work): Promise<unknown>
  end(): unknown
}

export interface SilenceTarget {
  port(): number
  /** Opens a pool of `max` connections to `port`, and a fence with `options`. */
  open(port: number, max: number, options: object): Client
  /** Statements that the fence sends before the function runs. */
  readonly setupStatements: readonly RegExp[]
  /** The statement that restores the session after the transaction. */
  readonly resetStatement?: RegExp
  /** Whether the fence can close a connection of this pool, so that the pool replaces it. */
  readonly closesConnections: boolean
  /** The statement with which a new holder waits for the lock. */
  readonly wait: RegExp
  /** Locks the fence's table, as a migration does. `waiting` counts the statements that wait without a timeout. */
  lockTable(): Promise<{ waiting(): Promise<number>; unlock(): Promise<unknown> }>
}

/** The timeout of 10 s, plus its grace period. */
export const PAST_RESPONSE_TIMEOUT_MS = 10_500
/** How often a call polls while the fence's table is locked. */
const POLL_MS = 1_000
/** The first wait for a row lock. A statement that may wait has this much extra time. */
const FIRST_SLICE_MS = 2_000

let keyCount = 0

/** `client` connects through the proxy `address`, and `direct` bypasses it. The fence already stores `grant`. */
export async function createSilenceFixture(target: SilenceTarget, poolSize = 3) {
  const clock = new VirtualClock()
  const address = await ServerProxy.start({ port: target.port() })
  const events: FenceEvent[] = []
  const client = target.open(address.port, poolSize, {
    [RESPONSE_CLOCK_OPTION]: clock,
    onEvent: (event: FenceEvent) => events.push(event),
  })
  const direct = target.open(target.port(), 1, {})
  onTestFinished(async () => {
    await address.stop()
    await Promise.allSettled([client.end(), direct.end()])
  })

  const grant = { key: `silent ${++keyCount}`, token: 1, claim: 'claim', holder: 'a test' }
  await direct.transaction(grant)

  /** Opens a transaction, and returns the function that commits it. */
  async function keepOpen(through: Client): Promise<() => Promise<unknown>> {
    const begun = deferred()
    const mayCommit = deferred()
    const transaction = through.transaction(grant, () => {
      begun.resolve()
      return mayCommit.promise
    })
    await begun.promise
    return () => {
      mayCommit.resolve()
      return transaction
    }
  }

  return { clock, address, client, direct, grant, keepOpen, events }
}

/** A new holder waits `waitMs` for the previous one. It must be admitted on its first connection, without a timeout. */
export async function expectLockWaitSurvives(target: SilenceTarget, waitMs: number): Promise<void> {
  const { clock, address, client, direct, grant, keepOpen } = await createSilenceFixture(target)
  const commitOldHolder = await keepOpen(direct)
  // The spy exposes the timeouts of the waiting attempt.
  const withTimeout = vi.spyOn(FenceResponseTimeouts.prototype, 'withTimeout')
  onTestFinished(() => withTimeout.mockRestore())

  const stalling = address.stallAt(target.wait)
  const newHolder = client.transaction({ ...grant, token: 2 }, () => 'in')
  const stalled = await stalling
  const timeouts = withTimeout.mock.contexts.at(-1) as FenceResponseTimeouts
  await clock.advance(waitMs)
  stalled.resume()
  await commitOldHolder()

  expect(await newHolder).toBe('in')
  expect(timeouts.timeoutError).toBeUndefined()
}

export function defineSilenceTests(target: SilenceTarget): void {
  it.each(target.setupStatements)(
    'if %s gets no response, the function runs once, on another connection',
    async (statement) => {
      const { clock, address, client, grant } = await createSilenceFixture(target)
      const work = vi.fn<Work>((query) => query('select 1'))

      const stalling = address.stallAt(statement)
      const call = client.transaction(grant, work)
      const stalled = await stalling
      await clock.advance(PAST_RESPONSE_TIMEOUT_MS + FIRST_SLICE_MS)
      await call
      if (target.closesConnections) await waitUntil('the closed connection', () => stalled.isClosed)
      stalled.resume()

      // The pool has all its connections again once three transactions can be open at the same time.
      let openCount = 0
      const waitForAllOpen = () => waitUntil('three transactions', () => openCount === 3)
      await Promise.all([1, 2, 3].map(() => client.transaction(grant, () => ++openCount && waitForAllOpen())))
      expect(work).toHaveBeenCalledOnce()
    },
  )

  it("if the rollback gets no response, the call rejects with the function's error", async () => {
    const { clock, address, client, grant } = await createSilenceFixture(target)
    const stalling = address.stallAt(/rollback(?!_)/i)
    const work = vi.fn(() => Promise.reject(new Error('mine')))

    const call = client.transaction(grant, work).catch((error: unknown) => error)
    const stalled = await stalling
    await clock.advance(PAST_RESPONSE_TIMEOUT_MS)

    expect(await call).toEqual(new Error('mine'))
    expect(work).toHaveBeenCalledOnce()
    if (target.closesConnections) await waitUntil('the closed connection', () => stalled.isClosed)
  })

  const { resetStatement } = target
  if (resetStatement !== undefined) {
    it('if the session reset gets no response, the call returns its result and closes the connection', async () => {
      const { clock, address, client, grant } = await createSilenceFixture(target)
      const stalling = address.stallAt(resetStatement)

      const call = client.transaction(grant, () => 'committed')
      const stalled = await stalling
      await clock.advance(PAST_RESPONSE_TIMEOUT_MS)

      expect(await call).toBe('committed')
      await waitUntil('the closed connection', () => stalled.isClosed)
    })
  }

  it("the function's statements and the commit have no timeout, and a slow commit warns after 20 seconds", async () => {
    const { clock, address, client, grant } = await createSilenceFixture(target)
    const warnings = captureWarnings(hasNoEvent)

    const stallingSelect = address.stallAt(/select 42/)
    const call = client.transaction(grant, async (query) => (await query('select 42')) && 'committed')
    const stalledSelect = await stallingSelect
    await clock.advance(60_000)

    const stallingCommit = address.stallAt(/\bcommit\b/i)
    stalledSelect.resume()
    const stalledCommit = await stallingCommit
    await clock.advance(20_000)
    expect(warnings).toEqual([])
    await clock.advance(60_000)
    expect(warnings).toEqual([expect.stringMatching(`^HOLDFAST_COMMIT_OVERDUE: .*"${grant.key}".*maxHoldMs`)])

    stalledCommit.resume()
    expect(await call).toBe('committed')
  })

  it('a statement that waits for the lock outlasts the usual timeout of 10 seconds', () =>
    expectLockWaitSurvives(target, 11_000))

  it("a new holder's waiting transactions leave the third connection of the pool to other work", async () => {
    const { clock, client, direct, grant, keepOpen } = await createSilenceFixture(target)
    const commitOldHolder = await keepOpen(direct)

    const waitingCalls = Array.from({ length: 10 }, () => client.transaction({ ...grant, token: 2 }, () => 'in'))
    // Long enough for the backup check to take the second connection, but too short for a timeout.
    await clock.advance(9_500)
    expect(await client.transaction({ ...grant, key: `${grant.key} other` }, () => 'served')).toBe('served')

    await commitOldHolder()
    expect(new Set(await Promise.all(waitingCalls))).toEqual(new Set(['in']))
  })

  it('the wait for a connection of a busy pool has no timeout', async () => {
    const { clock, client, grant, keepOpen } = await createSilenceFixture(target, 1)
    const commitFirst = await keepOpen(client)

    const queuedCall = client.transaction(grant, () => 'in')
    await clock.advance(120_000)
    await commitFirst()

    expect(await queuedCall).toBe('in')
  })

  it("while the fence's table is locked, calls wait, and leave only their first statements on the server", async () => {
    const { clock, client, grant, events } = await createSilenceFixture(target)
    const table = await target.lockTable()
    onTestFinished(async () => void (await table.unlock()))

    // If the fence can replace connections, there are more calls than the pool's three connections.
    const callIds = target.closesConnections ? [1, 2, 3, 4] : [1, 2]
    const blockedCount = Math.min(callIds.length, 3)
    const calls = callIds.map((id) => client.transaction({ ...grant, key: `${grant.key} ${id}` }, () => id))
    await waitUntil('the first statements', async () => (await table.waiting()) === blockedCount)

    // The first statements time out, and the calls begin to poll. Each call sets one timer for each poll.
    const setTimer = vi.spyOn(clock, 'setTimer')
    const countPolls = () => setTimer.mock.calls.filter(([ms]) => ms === POLL_MS).length
    await clock.advance(PAST_RESPONSE_TIMEOUT_MS)
    // A call has five attempts, so it would fail here if its polls counted as attempts.
    for (let round = 1; round <= 5; round++) {
      await waitUntil('the polls', () => countPolls() === round * callIds.length)
      await clock.advance(POLL_MS)
    }
    await waitUntil('the polls', () => countPolls() === 6 * callIds.length)

    expect(await table.waiting()).toBeLessThanOrEqual(blockedCount)
    expect(events).toContainEqual(expect.objectContaining({ advice: expect.stringMatching(/migration or a backup/) }))

    await table.unlock()
    // One call finds the table free, and the others follow at their next poll.
    await clock.advance(POLL_MS)
    await Promise.race(calls)
    await clock.advance(POLL_MS)
    expect(await Promise.all(calls)).toEqual(callIds)
  })

  it('if no connection responds, the call rejects with an error that names the possible causes', async () => {
    const { clock, address, client, grant } = await createSilenceFixture(target, 1)
    const work = vi.fn()
    let stalling = address.stallAt(target.setupStatements[0] as RegExp)

    const call = client.transaction(grant, work).catch((error: unknown) => error)
    for (let attempt = 1; attempt <= 5; attempt++) {
      // The later attempts of postgres.js wait for its only connection, so they send nothing that could stall.
      if (attempt === 1 || target.closesConnections) await stalling
      stalling = address.stallAt(target.setupStatements[0] as RegExp)
      await clock.advance(PAST_RESPONSE_TIMEOUT_MS)
    }

    expect(await call).toMatchObject({ outcome: 'none', message: expect.stringMatching(/within 10 s.*PgBouncer/) })
    expect(work).not.toHaveBeenCalled()
  })
}
