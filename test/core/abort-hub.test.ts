import { getEventListeners } from 'node:events'
import { expect, it } from 'vitest'
import { AbortHub } from '../../src/core/abort-hub.js'

const log: string[] = []
const say = (word: string) => () => void log.push(word)

it('AbortHub calls each function once, in order', () => {
  const hub = new AbortHub()
  const controller = new AbortController()
  log.length = 0
  hub.on(controller.signal, say('a'))
  hub.on(controller.signal, say('b'))()
  hub.on(controller.signal, say('c'))
  controller.abort()
  expect(log).toEqual(['a', 'c'])
})

it('AbortHub skips a function that was cancelled during the same abort', () => {
  const hub = new AbortHub()
  const controller = new AbortController()
  log.length = 0
  hub.on(controller.signal, () => off())
  const off = hub.on(controller.signal, say('called off'))
  controller.abort()
  expect(log).toEqual([])
})

it('AbortHub listens once to each signal, and only while it has functions for it', () => {
  const hub = new AbortHub()
  const { signal } = new AbortController()
  const offs = [1, 2, 3].map(() => hub.on(signal, () => {}))
  expect(getEventListeners(signal, 'abort')).toHaveLength(1)
  for (const off of [...offs, ...offs]) off()
  expect(getEventListeners(signal, 'abort')).toHaveLength(0)
  hub.on(signal, () => {})
  expect(getEventListeners(signal, 'abort')).toHaveLength(1)
})
