// @module-tag unit
// `Watcher` delivers wake-ups and errors to one waiter, as an async iterator.
import { expect, it } from 'vitest'
import { Watcher } from '../../../../src/stores/shared/watches/watcher.js'

it('a watcher that fails twice between reads throws the first error at the next read, and then ends', async () => {
  const watcher = new Watcher('a', new AbortController().signal, () => {})

  watcher.fail(new Error('first'))
  watcher.fail(new Error('second'))

  await expect(watcher.next()).rejects.toThrow('first')
  expect(await watcher.next()).toMatchObject({ done: true })
})
