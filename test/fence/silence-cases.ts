// `fence.transaction` on a connection that stops responding. The server is real, and the time limits are virtual.
import { expect, it, onTestFinished, vi } from 'vitest'
import { deferred } from '../../src/core/deferred.js'
import { FenceResponseTimeouts, RESPONSE_CLOCK_OPTION } from '../../src/fence/response-timeouts.js'
import type { FenceEvent } from '../../src/fence/wait-monitor.js'
import type { Grant } from '../../src/protocol/contract.js'
import { VirtualClock } from '../../src/testing/clock.js'
import { captureWarnings } from '../core/capture-warnings.js'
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
  readonly closesConnections: boolean
  /** The statement with which a new holder waits for the lock. */
  readonly wait: RegExp
  /** Locks the fence's table, as a migration does. `waiting` counts the statements that wait for it without a limit. */
  lockTable(): Promise<{ waiting(): Promise<number>; unlock(): Promise<unknown> }>
}

export const PAST_RESPONSE_TIMEOUT_MS = 10_500
const POLL_MS = 1_000
const FIRST_SLICE_MS = 2_000
let keys = 0

export async function createSilenceFixture(way: SilenceTarget, max = 3) {
  const [clock, address] = [new VirtualClock(), await ServerProxy.start({ port: way.port() })]
  const events: FenceEvent[] = []
  const client = way.open(address.port, max, {
    [RESPONSE_CLOCK_OPTION]: clock,
    onEvent: (event: FenceEvent) => events.push(event),
  })
  const direct = way.open(way.port(), 1, {})
  onTestFinished(async () => {
    await address.stop()
    await Promise.allSettled([client.end(), direct.end()])
  })
  const grant = { key: `silent ${++keys}`, token: 1, claim: 'claim', holder: 'a test' }
  await direct.transaction(grant)

  /** Opens a transaction, and returns the function that commits it. */
  async function keepOpen(through: Client): Promise<() => Promise<unknown>> {
    const [begun, done] = [deferred(), deferred()]
    const open = through.transaction(grant, () => {
      begun.resolve()
      return done.promise
    })
    await begun.promise
    return () => {
      done.resolve()
      return open
    }
  }
  return { clock, address, client, direct, grant, keepOpen, events }
}

/** A new holder waits for the previous one, while `ms` pass. It must get in with its first connection. */
export async function expectLockWaitSurvives(way: SilenceTarget, ms: number): Promise<void> {
  const { clock, address, client, direct, grant, keepOpen } = await createSilenceFixture(way)
  const commit = await keepOpen(direct)
  const limit = vi.spyOn(FenceResponseTimeouts.prototype, 'withTimeout')
  onTestFinished(() => limit.mockRestore())
  const stalling = address.stallAt(way.wait)
  const next = client.transaction({ ...grant, token: 2 }, () => 'in')
  const stalled = await stalling
  const responses = limit.mock.contexts.at(-1) as FenceResponseTimeouts
  await clock.advance(ms)
  stalled.resume()
  await commit()
  expect([await next, responses.timeoutError]).toEqual(['in', undefined])
}

export function defineSilenceTests(way: SilenceTarget): void {
  it.each(way.setupStatements)(
    'after no response to %s, the function runs once, on another connection',
    async (statement) => {
      const { clock, address, client, grant } = await createSilenceFixture(way)
      const work = vi.fn<Work>((query) => query('select 1'))
      const stalling = address.stallAt(statement)
      const call = client.transaction(grant, work)
      const stalled = await stalling
      await clock.advance(PAST_RESPONSE_TIMEOUT_MS + FIRST_SLICE_MS)
      await call
      if (way.closesConnections) await waitUntil('the closed connection', () => stalled.isClosed)
      stalled.resume()
      // The pool has all its connections again once these three can meet.
      let open = 0
      const meet = () => waitUntil('three transactions', () => open === 3)
      await Promise.all([1, 2, 3].map(() => client.transaction(grant, () => ++open && meet())))
      expect(work).toHaveBeenCalledOnce()
    },
  )

  it("after no response to the rollback, the call rejects with the function's error", async () => {
    const { clock, address, client, grant } = await createSilenceFixture(way)
    const stalling = address.stallAt(/rollback(?!_)/i)
    const work = vi.fn(() => Promise.reject(new Error('mine')))
    const call = client.transaction(grant, work).catch((error: unknown) => error)
    const stalled = await stalling
    await clock.advance(PAST_RESPONSE_TIMEOUT_MS)
    expect(await call).toEqual(new Error('mine'))
    expect(work).toHaveBeenCalledOnce()
    if (way.closesConnections) await waitUntil('the closed connection', () => stalled.isClosed)
  })

  const { resetStatement: reset } = way
  if (reset !== undefined) {
    it('after no response to the reset, the call returns its result and closes the connection', async () => {
      const { clock, address, client, grant } = await createSilenceFixture(way)
      const stalling = address.stallAt(reset)
      const call = client.transaction(grant, () => 'committed')
      const stalled = await stalling
      await clock.advance(PAST_RESPONSE_TIMEOUT_MS)
      expect(await call).toBe('committed')
      await waitUntil('the closed connection', () => stalled.isClosed)
    })
  }

  it("the function's statements and the commit have no limit, and a slow commit warns after 20 seconds", async () => {
    const [{ clock, address, client, grant }, printed] = [await createSilenceFixture(way), captureWarnings()]
    const stalling = address.stallAt(/select 42/)
    const call = client.transaction(grant, async (query) => (await query('select 42')) && 'committed')
    const statement = await stalling
    await clock.advance(60_000)
    const committing = address.stallAt(/\bcommit\b/i)
    statement.resume()
    const commit = await committing
    await clock.advance(20_000)
    expect(printed).toEqual([])
    await clock.advance(60_000)
    expect(printed).toEqual([expect.stringMatching(`^HOLDFAST_COMMIT_OVERDUE: .*"${grant.key}".*maxHoldMs`)])
    commit.resume()
    expect(await call).toBe('committed')
  })

  it('a statement that waits for the lock has more than 10 seconds', () => expectLockWaitSurvives(way, 11_000))

  it("a new holder's waiting transactions leave the third connection of the pool to other work", async () => {
    const { clock, client, direct, grant, keepOpen } = await createSilenceFixture(way)
    const commit = await keepOpen(direct)
    const waiting = Array.from({ length: 10 }, () => client.transaction({ ...grant, token: 2 }, () => 'in'))
    await clock.advance(9_500)
    expect(await client.transaction({ ...grant, key: `${grant.key} other` }, () => 'served')).toBe('served')
    await commit()
    expect(new Set(await Promise.all(waiting))).toEqual(new Set(['in']))
  })

  it('the wait for a connection of a busy pool has no limit', async () => {
    const { clock, client, grant, keepOpen } = await createSilenceFixture(way, 1)
    const commit = await keepOpen(client)
    const queued = client.transaction(grant, () => 'in')
    await clock.advance(120_000)
    await commit()
    expect(await queued).toBe('in')
  })

  it("calls wait for a lock on the fence's table, and only their first statements stay on the server", async () => {
    const { clock, client, grant, events } = await createSilenceFixture(way)
    const table = await way.lockTable()
    onTestFinished(async () => void (await table.unlock()))
    // If the fence can replace connections, more calls than connections are waiting for the pool.
    const keys = way.closesConnections ? [1, 2, 3, 4] : [1, 2]
    const stuck = Math.min(keys.length, 3)
    const calls = keys.map((key) => client.transaction({ ...grant, key: `${grant.key} ${key}` }, () => key))
    await waitUntil('the first statements', async () => (await table.waiting()) === stuck)
    const timers = vi.spyOn(clock, 'setTimer')
    const polls = () => timers.mock.calls.filter(([ms]) => ms === POLL_MS).length
    await clock.advance(PAST_RESPONSE_TIMEOUT_MS)
    // There are more polls than a call has attempts.
    for (let round = 1; round <= 5; round++) {
      await waitUntil('the polls', () => polls() === round * keys.length)
      await clock.advance(POLL_MS)
    }
    await waitUntil('the polls', () => polls() === 6 * keys.length)
    expect(await table.waiting()).toBeLessThanOrEqual(stuck)
    expect(events).toContainEqual(expect.objectContaining({ advice: expect.stringMatching(/migration or a backup/) }))
    await table.unlock()
    // One call finds the table free, and the others follow at their next poll.
    await clock.advance(POLL_MS)
    await Promise.race(calls)
    await clock.advance(POLL_MS)
    expect(await Promise.all(calls)).toEqual(keys)
  })

  it('if no connection responds, the call rejects, and names the possible causes', async () => {
    const { clock, address, client, grant } = await createSilenceFixture(way, 1)
    const work = vi.fn()
    let stalling = address.stallAt(way.setupStatements[0] as RegExp)
    const call = client.transaction(grant, work).catch((error: unknown) => error)
    // The later attempts of postgres.js wait for its only connection.
    for (let attempt = 1; attempt <= 5; attempt++) {
      if (attempt === 1 || way.closesConnections) await stalling
      stalling = address.stallAt(way.setupStatements[0] as RegExp)
      await clock.advance(PAST_RESPONSE_TIMEOUT_MS)
    }
    expect(await call).toMatchObject({ outcome: 'none', message: expect.stringMatching(/within 10 s.*PgBouncer/) })
    expect(work).not.toHaveBeenCalled()
  })
}
