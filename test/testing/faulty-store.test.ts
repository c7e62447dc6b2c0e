// `faultyStore` puts a simulated network in front of a store. For each fault, the tests check what the caller gets
// and what reaches the inner store.
import { describe, expect, it } from 'vitest'
import { memoryStore } from '../../src/stores/memory/index.js'
import { type FaultyStoreOptions, faultyStore, VirtualClock } from '../../src/testing/index.js'

/** `acquire` goes through the faults, while `storedClaim` reads the key's holder directly from the inner store. */
const setUp = (options: Omit<FaultyStoreOptions, 'clock'> = {}) => {
  const clock = new VirtualClock()
  const innerStore = memoryStore({ clock })
  const store = faultyStore(innerStore, { clock, ...options })
  const acquire = (claim: string, callOptions = {}) =>
    store.acquire({ key: 'k', claim, holder: claim, ttlMs: 10_000 }, callOptions)
  const storedClaim = async () => (await innerStore.inspect('k'))?.claim
  return { clock, innerStore, store, acquire, storedClaim }
}

/** Returns a function that gives the promise's value or error, or `'waiting'` while the promise is pending. */
function trackResult(clock: VirtualClock, promise: Promise<unknown>): () => Promise<unknown> {
  let result: unknown = 'waiting'
  const saveResult = (valueOrError: unknown) => {
    result = valueOrError
  }
  promise.then(saveResult, saveResult)

  return async () => {
    await clock.settle()
    return result
  }
}

describe('faultyStore', () => {
  it('without faults, every operation reaches the inner store once and is logged in calls', async () => {
    const { store, acquire } = setUp()

    expect(await acquire('a')).toMatchObject({ is: 'granted', token: 1 })
    expect(await store.renew([{ key: 'k', claim: 'a', ttlMs: 10_000 }])).toEqual([{ is: 'renewed', ttlMs: 10_000 }])
    expect(await store.inspect('k')).toMatchObject({ claim: 'a' })

    const listedKeys: string[] = []
    for await (const { key } of store.list()) listedKeys.push(key)
    expect(listedKeys).toEqual(['k'])

    expect(await store.revoke('k')).toMatchObject({ claim: 'a' })
    await store.withdraw('k', 'b')
    expect(await store.release({ key: 'k', token: 1, claim: 'a', holder: 'a' })).toEqual({ is: 'released' })

    const operations = ['acquire', 'renew', 'inspect', 'list', 'revoke', 'withdraw', 'release']
    expect(store.calls.map(({ operation, applied, state }) => ({ operation, applied, state }))).toEqual(
      operations.map((operation) => ({ operation, applied: 1, state: 'answered' })),
    )
    expect(store.name).toBe('memory')
    expect(store.contract).toBe(1)
    expect(store.capabilities.fair).toBe(true)
  })

  it('delayBeforeMs delays the request, and delayAfterMs delays the reply', async () => {
    const { clock, store, acquire, storedClaim } = setUp()
    store.next('acquire', { delayBeforeMs: 100, delayAfterMs: 50 })
    const result = trackResult(clock, acquire('a'))

    await clock.advance(99)
    expect(await storedClaim()).toBeUndefined()
    await clock.advance(1)
    expect(await storedClaim()).toBe('a')

    await clock.advance(49)
    expect(await result()).toBe('waiting')
    await clock.advance(1)
    expect(await result()).toMatchObject({ is: 'granted' })
    expect(clock.pending).toBe(0)
  })

  it('dropBefore loses the request, so nothing is applied and the call waits for its timeout or signal', async () => {
    const { clock, store, acquire, storedClaim } = setUp()
    store.next('acquire', { dropBefore: true }, { dropBefore: true }, { dropBefore: 'error' }, { dropBefore: true })

    const resultWithTimeout = trackResult(clock, acquire('a', { timeoutMs: 200 }))
    await clock.advance(199)
    expect(await resultWithTimeout()).toBe('waiting')
    await clock.advance(1)
    expect(await resultWithTimeout()).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown' })

    const controller = new AbortController()
    const resultWithSignal = trackResult(clock, acquire('a', { signal: controller.signal, timeoutMs: 200 }))
    const abortReason = new Error('given up')
    controller.abort(abortReason)
    expect(await resultWithSignal()).toMatchObject({ outcome: 'unknown', cause: abortReason })

    // The third fault is `dropBefore: 'error'`, which fails the call immediately.
    const resultWithError = trackResult(clock, acquire('a'))
    expect(await resultWithError()).toMatchObject({ outcome: 'none' })

    const resultWithoutTimeout = trackResult(clock, acquire('a'))
    expect(await resultWithoutTimeout()).toBe('waiting')

    expect(await storedClaim()).toBeUndefined()
    expect(store.callsOf('acquire').map((call) => call.applied)).toEqual([0, 0, 0, 0])
    expect(clock.pending).toBe(0)
  })

  it('dropAfter loses the reply, so the request is applied but the call fails with an unknown outcome', async () => {
    const { clock, store, acquire, storedClaim } = setUp()
    store.next('acquire', { dropAfter: true }, { dropAfter: 'error' })

    const result = trackResult(clock, acquire('a', { timeoutMs: 200 }))
    await clock.advance(200)
    expect(await result()).toMatchObject({ outcome: 'unknown' })
    expect(await storedClaim()).toBe('a')

    // The second fault fails the call without a timeout. The third call has no fault, and gets the first grant.
    await expect(acquire('a')).rejects.toMatchObject({ outcome: 'unknown' })
    expect(await acquire('a')).toMatchObject({ is: 'granted', token: 1 })
  })

  it('a delayed request is still applied after its call has timed out', async () => {
    const { clock, store, acquire, storedClaim } = setUp()
    store.next('acquire', { delayBeforeMs: 500 })
    const result = trackResult(clock, acquire('a', { timeoutMs: 100 }))

    await clock.advance(100)
    expect(await result()).toMatchObject({ outcome: 'unknown' })
    expect(store.calls[0]).toMatchObject({ state: 'failed', applied: 0 })

    await clock.advance(400)
    expect(await storedClaim()).toBe('a')
    expect(store.calls[0]).toMatchObject({ state: 'failed', applied: 1 })
  })

  it('a call whose signal is already aborted sends nothing', async () => {
    const { store, acquire, storedClaim } = setUp()

    await expect(acquire('a', { signal: AbortSignal.abort() })).rejects.toMatchObject({ outcome: 'none' })

    expect(await storedClaim()).toBeUndefined()
    expect(store.calls[0]?.applied).toBe(0)
  })

  it('duplicateAfterMs delivers a second copy of the request after that delay', async () => {
    const { clock, innerStore, store, acquire, storedClaim } = setUp()
    store.next('acquire', { duplicateAfterMs: 300 })
    expect(await acquire('a')).toMatchObject({ is: 'granted' })

    await clock.advance(299)
    expect(store.calls[0]?.applied).toBe(1)

    // The key changes hands just before the copy arrives.
    await innerStore.release({ key: 'k', token: 1, claim: 'a', holder: 'a' })
    await innerStore.acquire({ key: 'k', claim: 'b', holder: 'b', ttlMs: 10_000 })
    await clock.advance(1)

    expect(await storedClaim()).toBe('b')
    expect(store.calls[0]?.applied).toBe(2)
  })

  it('hang holds back the requests of one operation, and heal delivers them even if their call timed out', async () => {
    const { clock, store, acquire, storedClaim } = setUp()
    store.hang('acquire')
    const resultWithoutTimeout = trackResult(clock, acquire('a'))
    const resultWithTimeout = trackResult(clock, acquire('b', { timeoutMs: 10 }))
    expect(await store.inspect('k')).toBeNull()

    await clock.advance(60_000)
    expect(await resultWithoutTimeout()).toBe('waiting')
    expect(await resultWithTimeout()).toMatchObject({ outcome: 'unknown' })

    store.heal()
    expect(await resultWithoutTimeout()).toMatchObject({ is: 'granted' })
    expect(await storedClaim()).toBe('a')
    expect(store.callsOf('acquire').map((call) => call.applied)).toEqual([1, 1])
    expect(await acquire('c')).toMatchObject({ is: 'held' })
  })

  it('heal delivers a hanging call that was sent in the same tick', async () => {
    const { clock, store, acquire } = setUp()
    store.hang()

    const result = trackResult(clock, acquire('a'))
    store.heal()

    expect(await result()).toMatchObject({ is: 'granted' })
  })

  it('a hanging call that is healed during its delay is delivered at the end of that delay', async () => {
    const { clock, store, acquire } = setUp()
    store.next('acquire', { hang: true, delayBeforeMs: 100 })
    const result = trackResult(clock, acquire('a'))

    await clock.advance(99)
    store.heal()
    expect(await result()).toBe('waiting')

    await clock.advance(1)
    expect(await result()).toMatchObject({ is: 'granted' })
  })

  it('fail rejects calls with the given error and applies nothing, until heal', async () => {
    const { store, acquire, storedClaim } = setUp()
    const error = new Error('mine')

    store.always('any', { fail: error })
    await expect(acquire('a')).rejects.toBe(error)
    await expect(store.inspect('k')).rejects.toBe(error)

    // `heal` also removes a fault from `next` that no call has used.
    store.next('inspect', { fail: error })
    store.heal()
    expect(await store.inspect('k')).toBeNull()
    expect(await storedClaim()).toBeUndefined()
  })

  it('next takes precedence over always, and always over the faults option', async () => {
    const { store, acquire } = setUp({
      faults: ({ operation, count }) =>
        operation === 'acquire' && [1, 2, 4].includes(count) ? { fail: new Error('from the option') } : undefined,
    })
    store.always('acquire', { fail: new Error('from always') })
    store.next('acquire', {}) // an empty fault lets the call succeed

    // The option would fail both of these calls.
    expect(await acquire('a')).toMatchObject({ is: 'granted' })
    await expect(acquire('a')).rejects.toThrow('from always')

    // After `heal`, only the option is left. It fails the fourth call.
    store.heal()
    expect(await acquire('a')).toMatchObject({ is: 'granted' })
    await expect(acquire('a')).rejects.toThrow('from the option')
    expect(await acquire('a')).toMatchObject({ is: 'granted' })
  })

  it('watch forwards wake-ups, except while dropWakeUps is set', async () => {
    const { clock, store, acquire } = setUp()
    const stopController = new AbortController()
    let wakeUps = 0
    const watchLoop = (async () => {
      for await (const _ of store.watch?.('k', { claim: 'w', signal: stopController.signal }) ?? []) wakeUps++
    })()
    await clock.settle()
    expect(wakeUps).toBe(1) // a new watch of a free key is woken immediately

    store.dropWakeUps = true
    await acquire('a')
    await store.release({ key: 'k', token: 1, claim: 'a', holder: 'a' })
    await clock.settle()
    expect(wakeUps).toBe(1)

    store.heal()
    await acquire('b')
    await store.release({ key: 'k', token: 2, claim: 'b', holder: 'b' })
    await clock.settle()
    expect(wakeUps).toBe(2)

    stopController.abort()
    await watchLoop
  })
})
