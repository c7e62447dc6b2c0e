// @module-tag isolated
// `jest --detectOpenHandles` lists each async resource that outlives the tests, unless its `hasRef()` returns false.
import { createHook } from 'node:async_hooks'
import { expect, it, onTestFinished, vi } from 'vitest'

it.each([
  { type: 'holdfast', load: () => import('../../src/core/alarms.js') },
  { type: 'HoldfastCache', load: () => import('../../src/cache/async-slot.js') },
])('the permanent async resource $type tells Jest that it keeps no process alive', async ({ type, load }) => {
  const hasRefResults: (boolean | undefined)[] = []
  const hook = createHook({
    init(_id, createdType, _triggerId, resource: { hasRef?(): boolean }) {
      // Jest looks for the method in this hook, so it must exist before the constructor returns.
      if (createdType === type) hasRefResults.push(resource.hasRef?.())
    },
  }).enable()
  onTestFinished(() => void hook.disable())

  vi.resetModules()
  await load()

  expect(hasRefResults).toEqual([false])
})
