// With `coalesce`, callers that wait for the same key share the result of one run of the work. A caller that arrives
// during a run gets the result of the next run.
import { describe, expect, it } from 'vitest'
import { LeaseHeldError, noRetry } from '../../src/index.js'
import { createAsyncStorage } from '../async-storage.js'
import { createClientFixture, createGate, track } from './fixture.js'

describe('coalesce', () => {
  it('one run serves all callers that arrived before it started, and later callers share the next run', async () => {
    const { clock, memory, client } = createClientFixture()
    await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 1_000 })
    const leases = client()
    const runGates = [createGate<string>(), createGate<string>()]
    let runs = 0
    const work = () => runGates[runs++]?.promise

    const earlyCalls = Array.from({ length: 100 }, () => track(leases.coalesce('k', work)))
    await clock.advance(2_000)
    expect(runs).toBe(1)

    const lateCalls = [track(leases.coalesce('k', work)), track(leases.coalesce('k', work))]
    runGates[0]?.open('first')
    await clock.advance(100)
    for (const { value } of earlyCalls) expect(value()).toBe('first')
    expect(runs).toBe(2)
    expect(lateCalls[0]?.state()).toBe('waiting')

    runGates[1]?.open('second')
    await clock.advance(100)
    expect(lateCalls.map(({ value }) => value())).toEqual(['second', 'second'])
    expect((await memory.inspect('k'))?.changes).toBe(3) // one grant for the other holder, and one for each run
  })

  it('calls of coalesce for different keys do not share a run', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()

    const results = Promise.all(['a', 'b'].map((key) => leases.coalesce(key, (lease) => lease.key)))

    expect(await clock.advanceUntil(results)).toEqual(['a', 'b'])
  })

  it('all callers of a run get its error, and later callers do not', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const workError = new Error('mine')

    const calls = [1, 2, 3].map(() => track(leases.coalesce('k', () => Promise.reject(workError))))
    await clock.settle()

    for (const { error } of calls) expect(error()).toBe(workError)
    expect(await leases.coalesce('k', () => 7)).toBe(7)
  })

  it("aborting one caller's signal rejects only that caller", async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const workGate = createGate<number>()
    const controller = new AbortController()
    const abortedCall = track(leases.coalesce('k', { signal: controller.signal }, () => workGate.promise))
    const otherCall = track(leases.coalesce('k', () => workGate.promise))
    await clock.settle()

    const abortReason = new Error('mine')
    controller.abort(abortReason)
    await clock.settle()
    expect(abortedCall.error()).toEqual(abortReason)
    expect(otherCall.state()).toBe('waiting')

    workGate.open(1)
    await clock.settle()
    expect(otherCall.value()).toBe(1)
  })

  it('each caller of coalesce waits for its own waitMs, whichever arrived first', async () => {
    const { clock, memory, client } = createClientFixture()
    const leases = client()

    for (const [key, firstWaitMs, secondWaitMs] of [
      ['a', 100, 10_000],
      ['b', 10_000, 100],
    ] as const) {
      await memory.acquire({ key, claim: 'c', holder: 'other', ttlMs: 1_000 })
      const startMs = clock.monoMs()
      const calls = [firstWaitMs, secondWaitMs].map((waitMs) => track(leases.coalesce(key, { waitMs }, () => 'done')))
      const [shortWait, longWait] = firstWaitMs < secondWaitMs ? calls : calls.reverse()

      await clock.advance(100)
      expect(shortWait?.error()).toMatchObject({ code: 'LEASE_HELD', holder: 'other', waitedMs: 100 })

      await clock.advance(startMs + 1_001 - clock.monoMs()) // until the other holder's lease has expired
      expect(longWait?.value()).toBe('done')
    }
  })

  it('each caller of coalesce follows its own retry policy', async () => {
    const { clock, memory, client } = createClientFixture()
    await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 1_000 })
    const leases = client()
    const retryingCall = track(leases.coalesce('k', () => 'done'))
    await clock.settle()

    await expect(leases.coalesce('k', { retry: noRetry }, () => 'done')).rejects.toBeInstanceOf(LeaseHeldError)

    await clock.advance(1_001)
    expect(retryingCall.value()).toBe('done')
  })

  it('callers of coalesce do not count towards maxLocalWaiters', async () => {
    const { clock, memory, client } = createClientFixture()
    await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 1_000 })
    const leases = client({ maxLocalWaiters: 1 })

    const coalescedCalls = Array.from({ length: 10 }, () => track(leases.coalesce('k', () => 'done')))
    await clock.settle()
    const plainAcquire = track(leases.acquire('k'))
    await clock.advance(1_001)

    for (const { value } of coalescedCalls) expect(value()).toBe('done')
    expect(plainAcquire.state()).toBe('resolved')
  })

  it('a pending run is cancelled when all its callers abort, and a later caller starts a new run', async () => {
    const { clock, memory, client } = createClientFixture()
    await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 60_000 })
    const leases = client()
    const controllers = [new AbortController(), new AbortController()]
    const abortedCalls = controllers.map(({ signal }) => track(leases.coalesce('k', { signal }, () => 'never')))
    await clock.advance(100)

    for (const controller of controllers) controller.abort(new Error('mine'))
    const laterCall = track(leases.coalesce('k', () => 'fresh'))
    await clock.settle()
    expect(abortedCalls.map(({ state }) => state())).toEqual(['rejected', 'rejected'])

    await memory.revoke('k', { force: true })
    await clock.advance(1_000)
    expect(laterCall.value()).toBe('fresh')
  })

  it('running work is aborted when its last caller aborts', async () => {
    const { clock, client } = createClientFixture()
    const controller = new AbortController()
    let reasonSeenByWork: unknown
    const call = track(
      client().coalesce('k', { signal: controller.signal }, async ({ signal }) => {
        await new Promise((resolve) => signal.addEventListener('abort', resolve))
        reasonSeenByWork = signal.reason
      }),
    )
    await clock.settle()

    const abortReason = new Error('mine')
    controller.abort(abortReason)
    await clock.settle()

    expect(call.error()).toEqual(abortReason)
    expect(reasonSeenByWork).toEqual(abortReason)
  })
})

it.each([
  ['coalesce', false],
  ['hold', false],
  ['hold', true],
] as const)(
  'behind %s (local handover: %s), coalesced work runs in the async context of a caller that is still waiting',
  async (method, localHandover) => {
    const { clock, client, sleep } = createClientFixture({ localHandover })
    const leases = client()
    const callerName = createAsyncStorage<string>()
    const readCallerName = () => sleep(100).then(() => callerName.getStore())
    void callerName.run('earlier', () => leases[method as 'hold']('k', readCallerName))
    // Let the earlier work start. For a local handover, however, the next callers must already be waiting at the grant.
    if (!localHandover) await clock.settle()

    // Two callers share the next run, and the first of them aborts before it starts.
    const controller = new AbortController()
    track(callerName.run('aborted', () => leases.coalesce('k', { signal: controller.signal }, readCallerName)))
    const nameSeenByWork = callerName.run('waiting', () => leases.coalesce('k', readCallerName))
    controller.abort()

    expect(await clock.advanceUntil(nameSeenByWork)).toBe('waiting')
    callerName.disable()
  },
)
