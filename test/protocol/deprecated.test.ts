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

it('hints of a watch in a conformance case is the number of its wake-ups', async () => {
  const watching = new Watching(memoryStore(), 'free key', 'a')
  await expect.poll(() => watching.hints).toBe(1)
  watching.hints = 0
  expect(watching.wakeUps).toBe(0)
  watching.stop()
})

it.each(['localHandover', 'successors'])('memoryStore({ %s: true }) reserves a token for handovers', async (option) => {
  const store = memoryStore({ clock: new VirtualClock(), [option]: true })
  const request = { key: 'k', holder: 'test', ttlMs: 1_000 }
  expect(store.capabilities.successors).toBe(true)
  expect(await store.acquire({ ...request, claim: 'a' })).toMatchObject({ token: 1 })
  expect(await store.acquire({ ...request, claim: 'b', replaces: 'a' })).toMatchObject({ token: 3 })
})
