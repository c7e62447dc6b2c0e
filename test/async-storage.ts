// An AsyncLocalStorage that is disabled when its test finishes.
import { AsyncLocalStorage } from 'node:async_hooks'
import { onTestFinished } from 'vitest'

/** Before Node 24, each storage that stays enabled slows every promise of the later files in a shared worker. */
export function createAsyncStorage<Store>(): AsyncLocalStorage<Store> {
  const storage = new AsyncLocalStorage<Store>()
  onTestFinished(() => storage.disable())
  return storage
}
