// @module-tag isolated
// The cache's async-local state also works where AsyncLocalStorage is incomplete.
import { AsyncLocalStorage } from 'node:async_hooks'
import { expect, it, onTestFinished, vi } from 'vitest'
import { runAsLoader } from '../../src/cache/async-slot.js'

it('a loader keeps its result and its error if AsyncLocalStorage cannot be disabled, as on Cloudflare Workers', async () => {
  const disable = vi.spyOn(AsyncLocalStorage.prototype, 'disable').mockImplementation(() => {
    throw new Error('asyncLocalStorage.disable() is not implemented')
  })
  onTestFinished(() => disable.mockRestore())

  expect(await runAsLoader(async () => 'row')).toBe('row')
  await expect(runAsLoader(() => Promise.reject(new Error('the query failed')))).rejects.toThrow('the query failed')
  expect(disable).toHaveBeenCalled()
})
