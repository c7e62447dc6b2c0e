// The time limits of `fence.transaction`, and the transactions that wait for a check, in virtual time.
import { expect, it, vi } from 'vitest'
import { deferred } from '../../src/core/deferred.js'
import { sleep } from '../../src/core/sleep.js'
import {
  FenceResponseTimeouts,
  NoResponseError,
  RESPONSE_CLOCK_OPTION,
  ResponseTimer,
} from '../../src/fence/response-timeouts.js'
import { type FencedDatabase, FencedTransactions } from '../../src/fence/transactions.js'
import { VirtualClock } from '../../src/testing/clock.js'

const never = () => new Promise<never>(() => {})
const GRANT = { key: 'prices', token: 2, claim: 'claim', holder: 'a test' }

function open() {
  const clock = new VirtualClock()
  return { clock, responses: new FenceResponseTimeouts(new ResponseTimer({ [RESPONSE_CLOCK_OPTION]: clock })) }
}

it.each([0, 20_000])('a statement that may wait %i ms for a lock is given up 10 seconds later', async (waitMs) => {
  const { clock, responses } = open()
  const failed = vi.fn()
  responses.withExtraTime(waitMs, () => responses.withTimeout(never)).catch(failed)
  await clock.advance(waitMs + 10_000)
  expect([failed.mock.calls, clock.keepsAlive]).toEqual([[], false])
  await clock.advance(500)
  expect(failed).toHaveBeenCalledWith(expect.objectContaining({ code: 'STORE_ERROR', outcome: 'none' }))
  const send = vi.fn(never)
  await expect(responses.withTimeout(send)).rejects.toThrow(`within ${10 + waitMs / 1000} s`)
  expect(send).not.toHaveBeenCalled()
})

it('the time allowed for a lock does not extend the limit of later statements', async () => {
  const { clock, responses } = open()
  await responses.withExtraTime(20_000, async () => {})
  responses.withTimeout(never).catch(() => {})
  await clock.advance(10_500)
  expect(responses.timeoutError).toBeInstanceOf(NoResponseError)
})

it.each([0, 9_999])('a response is read although the event loop was blocked after %i ms', async (afterMs) => {
  const { clock, responses } = open()
  await responses.withTimeout(async () => {})
  await clock.advance(249) // The statement begins just before a tick.
  const response = deferred<string>()
  const limited = responses.withTimeout(() => response.promise)
  await clock.advance(afterMs)
  clock.block(60_000)
  await clock.advance(0) // Node runs timers before it reads sockets.
  response.resolve('rows')
  expect(await limited).toBe('rows')
})

it('all statements share one timer, which stops when they have their responses', async () => {
  const { clock, responses } = open()
  for (let n = 0; n < 10; n++) await responses.withTimeout(async () => {})
  await responses.withTimeout(() => Promise.reject(new Error('rejected'))).catch(() => {})
  expect(clock.pending).toBe(1)
  await clock.advance(250)
  expect(clock.pending).toBe(0)
})

it('a call tries five half-open connections, and then rejects without having run its function', async () => {
  const transact = vi.fn(() => Promise.reject(new NoResponseError(10_000)))
  const work = vi.fn()
  const call = new FencedTransactions({}).run({ pool: {}, transact, repair: async () => false }, GRANT, work)
  await expect(call).rejects.toThrow(NoResponseError)
  expect([transact.mock.calls.length, work.mock.calls.length]).toEqual([5, 0])
})

/** Each check waits for `respond`. The lock is exclusive until a transaction has committed. */
function databaseOf(respond: (check: number) => Promise<unknown>) {
  const state = { checks: 0, isRaised: false }
  const database: FencedDatabase<string> = {
    pool: {},
    async transact(_, use) {
      const lock = state.isRaised ? 'shared' : 'exclusive'
      await respond(++state.checks)
      return use(lock, [lock]).finally(() => (state.isRaised = true))
    },
    repair: async () => false,
  }
  const clock = new VirtualClock()
  const transactions = new FencedTransactions({ [RESPONSE_CLOCK_OPTION]: clock })
  return { clock, state, run: (work = (lock: string) => lock) => transactions.run(database, GRANT, work) }
}

it('a function is not repeated if a fenced transaction inside it gets no response', async () => {
  const work = vi.fn(() => {
    throw new NoResponseError(10_000)
  })
  await expect(databaseOf(async () => {}).run(work)).rejects.toThrow(NoResponseError)
  expect(work).toHaveBeenCalledOnce()
})

it("a hung check delays the holder's other transactions by 3 seconds, and they still share the lock", async () => {
  const { clock, run } = databaseOf(async (check) => check === 1 && never())
  void run()
  const others = Promise.all([run(), run(), run()])
  expect(clock.keepsAlive).toBe(false)
  expect(await clock.advanceUntil(others, 3_001)).toEqual(['shared', 'shared', 'shared'])
  expect(await run()).toBe('shared')
})

it('while a lock is held, a burst of 50 transactions uses two connections, and then shares the lock', async () => {
  const lock = deferred()
  const { clock, state, run } = databaseOf(() => lock.promise)
  const calls = Array.from({ length: 50 }, () => run())
  await clock.advance(2_999)
  expect(state.checks).toBe(1)
  await clock.advance(120_000)
  expect(state.checks).toBe(2)
  lock.resolve()
  expect(new Set(await Promise.all(calls))).toEqual(new Set(['shared']))
})

it("two hung checks delay the holder's next transaction by 20 seconds, and later ones not at all", async () => {
  const { clock, run } = databaseOf(async (check) => check <= 2 && never())
  const [, , third] = [run(), run(), run()]
  await clock.advance(3_000)
  expect(await clock.advanceUntil(Promise.all([third, run()]), 20_001)).toEqual(['shared', 'shared'])
  expect([await run(), clock.pending]).toEqual(['shared', 0])
})

it('while calls keep arriving, further checks start after 3, 20, 40, 80 and 160 seconds', async () => {
  const startsMs: number[] = []
  const { clock, run } = databaseOf(() => {
    startsMs.push(clock.monoMs() - sinceMs)
    return never()
  })
  const sinceMs = clock.monoMs()
  void run()
  for (let second = 0; second < 600; second++) {
    void run()
    await clock.advance(1_000)
  }
  expect(startsMs).toEqual([0, 3_000, 23_000, 63_000, 143_000, 303_000])
})

it('when only one hung check is left, the next transaction waits 3 seconds again', async () => {
  const login = deferred()
  const fail = () => login.promise.then(() => Promise.reject(new Error('login failed')))
  const { clock, run } = databaseOf(async (check) => (check === 1 ? never() : check <= 3 && fail()))
  const [, second] = [run(), run()]
  await clock.advance(3_000)
  const third = run()
  login.resolve()
  await Promise.allSettled([second, third])
  expect(await clock.advanceUntil(run(), 3_001)).toBe('shared')
})

it('if the second check hangs, the first one starts the waiting transactions', async () => {
  const lock = deferred()
  const { clock, run } = databaseOf((check) => (check === 2 ? never() : lock.promise))
  const [first, , third] = [run(), run(), run()]
  await clock.advance(3_000)
  lock.resolve()
  expect(await Promise.all([first, third, run()])).toEqual(['shared', 'shared', 'shared'])
})

it.each([1_000, 5_000])('checks that fail after %i ms are replaced one by one, up to two at a time', async (ms) => {
  const checks = { open: 0, most: 0 }
  const { clock, run } = databaseOf(async () => {
    checks.most = Math.max(checks.most, ++checks.open)
    await sleep(clock, ms)
    checks.open--
    throw new Error('lock timeout')
  })
  const callAll = (length: number) => Promise.all(Array.from({ length }, () => run().catch(String)))
  expect(new Set(await clock.advanceUntil(callAll(20), 20 * ms))).toEqual(new Set(['Error: lock timeout']))
  expect([checks.most, clock.pending]).toEqual([2, 0])
  // A later call does not wait for checks that have ended.
  await clock.advanceUntil(callAll(1), ms + 1)
})
