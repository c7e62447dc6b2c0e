// The deprecated names of the store contract and its test tools still work like the names that replaced them.
import { expect, expectTypeOf, it } from 'vitest'
import type { Held, Hints, Turn } from '../../src/index.js'
import type { Refused, WakeUps } from '../../src/protocol/contract.js'
import { memoryStore } from '../../src/stores/memory/index.js'
import { Watching } from '../../src/testing/conformance/world.js'
import { type AcquireOverrides, type Asked, VirtualClock } from '../../src/testing/index.js'

it('the deprecated type names of the store contract mean the same as the current ones', () => {
  expectTypeOf<Held>().toEqualTypeOf<Refused>()
  expectTypeOf<Asked>().toEqualTypeOf<AcquireOverrides>()
  expectTypeOf<Hints>().toEqualTypeOf<WakeUps>()
  expectTypeOf<AsyncIterable<Turn | undefined>>().toExtend<WakeUps>()
})

it('the deprecated hints property of a conformance watch reads and writes wakeUps', async () => {
  const watch = new Watching(memoryStore(), 'free key', 'a')

  // A watch of a free key is woken immediately.
  await expect.poll(() => watch.hints).toBe(1)

  watch.hints = 0
  expect(watch.wakeUps).toBe(0)

  watch.stop()
})

// `successors` is the deprecated name of `localHandover`.
it.each(['localHandover', 'successors'])('memoryStore({ %s: true }) reserves a token for handovers', async (option) => {
  const store = memoryStore({ clock: new VirtualClock(), [option]: true })
  const request = { key: 'k', holder: 'test', ttlMs: 1_000 }

  expect(store.capabilities.successors).toBe(true)

  // Token 2 is skipped, because claim a may have passed it to a local waiter.
  expect(await store.acquire({ ...request, claim: 'a' })).toMatchObject({ token: 1 })
  expect(await store.acquire({ ...request, claim: 'b', replaces: 'a' })).toMatchObject({ token: 3 })
})
