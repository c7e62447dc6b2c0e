// `AbortHub` lets many callbacks share one `abort` listener on a signal.
import { getEventListeners } from 'node:events'
import { expect, it } from 'vitest'
import { AbortHub } from '../../src/core/abort-hub.js'

it('an abort calls each subscribed callback once and in order, and no unsubscribed one', () => {
  const hub = new AbortHub()
  const controller = new AbortController()
  const called: string[] = []
  hub.on(controller.signal, () => void called.push('a'))
  const unsubscribe = hub.on(controller.signal, () => void called.push('b'))
  unsubscribe()
  hub.on(controller.signal, () => void called.push('c'))

  controller.abort()

  expect(called).toEqual(['a', 'c'])
})

it('an abort skips a callback that an earlier callback has just unsubscribed', () => {
  const hub = new AbortHub()
  const controller = new AbortController()
  const called: string[] = []
  hub.on(controller.signal, () => unsubscribeSecond())
  const unsubscribeSecond = hub.on(controller.signal, () => void called.push('second'))

  controller.abort()

  expect(called).toEqual([])
})

it('AbortHub adds one listener to a signal, and keeps it only while callbacks are subscribed', () => {
  const hub = new AbortHub()
  const { signal } = new AbortController()

  const unsubscribers = [1, 2, 3].map(() => hub.on(signal, () => {}))
  expect(getEventListeners(signal, 'abort')).toHaveLength(1)

  // Unsubscribing twice must be harmless.
  for (const unsubscribe of [...unsubscribers, ...unsubscribers]) unsubscribe()
  expect(getEventListeners(signal, 'abort')).toHaveLength(0)

  hub.on(signal, () => {})
  expect(getEventListeners(signal, 'abort')).toHaveLength(1)
})
