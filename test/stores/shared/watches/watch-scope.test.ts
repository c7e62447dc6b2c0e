// Watches end with their own signal and with the store, and leave nothing behind in a signal that lives on.
import { expect, it } from 'vitest'
import { type MemoryStore, memoryCapabilities, memoryStore } from '../../../../src/stores/memory/index.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { createVersionedStore } from '../../../../src/stores/shared/versioned/store.js'
import { seededRandom, VirtualClock } from '../../../../src/testing/index.js'
import { VersionedRegister } from '../../../../src/testing/versioned-register.js'
import { countAbortListeners } from './signals.js'

const clock = new VirtualClock()
const memory = (): MemoryStore => memoryStore({ clock })
const stores = {
  observed: () =>
    createVersionedStore({
      name: 'register',
      capabilities: { ...memoryCapabilities, clock: 'observed', fair: false, tokenFloor: false },
      backend: new VersionedRegister().connect(),
      clock,
      random: seededRandom(1),
    }),
  quorum: () => quorumStore([memory(), memory(), memory()], { clock }),
}

it('the test helper counts listeners and derived signals', () => {
  const { signal } = new AbortController()
  // Node 24 links a derived signal to its sources only once it has a listener.
  AbortSignal.any([signal, new AbortController().signal]).addEventListener('abort', () => {})
  signal.addEventListener('abort', () => {})
  expect(countAbortListeners(signal)).toBe(2)
})

it.each(Object.entries(stores))('%s: a watch that has ended leaves no listener on its signal', async (_, open) => {
  const store = open()
  const { signal } = new AbortController()
  for (let i = 0; i < 10; i++) {
    // The key is free: there is a wake-up at once, or none at all.
    await store.acquire({ key: 'k', claim: `holder ${i}`, holder: 'h', ttlMs: 1_000 })
    const watching = store.watch?.('k', { claim: `waiter ${i}`, signal })[Symbol.asyncIterator]()
    const next = watching?.next()
    await store.withdraw('k', `holder ${i}`)
    await clock.advance(100)
    expect(await next).toMatchObject({ done: false })
    await watching?.return?.()
  }
  expect(countAbortListeners(signal)).toBe(0)
  await store.close()
})

it.each(Object.entries(stores))('%s: a watch ends with its signal, and with the store', async (_, open) => {
  for (const how of ['signal', 'store']) {
    const store = open()
    await store.acquire({ key: 'k', claim: 'holder', holder: 'h', ttlMs: 100_000 })
    const ending = new AbortController()
    const watching = (async () => {
      for await (const _ of store.watch?.('k', { claim: 'waiter', signal: ending.signal }) ?? []);
    })()
    await clock.advance(100)
    if (how === 'signal') ending.abort()
    else await store.close()
    await clock.advance(100)
    await watching
    expect(countAbortListeners(ending.signal)).toBe(0)
    await store.close()
  }
})
