// When a connection is replaced, and when it is left alone.
import { expect, it } from 'vitest'
import { type ErrorOrigin, Replaceable, SILENCE_MS } from '../../../src/stores/shared/replaceable.js'
import { VirtualClock } from '../../../src/testing/index.js'

const never = () => new Promise<void>(() => {})
const failing = (origin: ErrorOrigin) => Promise.reject(origin)

/** Connections are numbers, from 0. */
function setUp(connect: () => Promise<void> = async () => {}) {
  const clock = new VirtualClock()
  const seen = { opened: 0, closed: [] as number[] }
  const connections = new Replaceable<number>(0, {
    clock,
    async open() {
      const number = ++seen.opened
      await connect()
      return number
    },
    close: (number) => void seen.closed.push(number),
    originOf: (error) => error as ErrorOrigin,
  })
  return { clock, seen, connections }
}

it('responses, also errors of the server, cause no replacement', async () => {
  const { clock, seen, connections } = setUp()
  connections.watch(Promise.resolve())
  connections.watch(failing('server'))
  await clock.advance(10 * SILENCE_MS)
  expect(seen).toEqual({ opened: 0, closed: [] })
})

it('many unanswered requests cause one replacement, and the old connection is closed later', async () => {
  const { clock, seen, connections } = setUp()
  for (let i = 0; i < 4; i++) {
    connections.watch(never())
    await clock.advance(SILENCE_MS / 4)
  }
  expect([connections.current, seen.closed]).toEqual([1, []])
  await clock.advance(10 * SILENCE_MS)
  expect(seen).toEqual({ opened: 1, closed: [0] })
})

it('a request that blocks gets its blocking time in addition', async () => {
  const { clock, connections } = setUp()
  connections.watch(never(), 60_000)
  await clock.advance(60_000 + SILENCE_MS - 1)
  expect(connections.current).toBe(0)
  await clock.advance(1)
  expect(connections.current).toBe(1)
})

it('errors of a replica cause one immediate replacement', async () => {
  const { clock, seen, connections } = setUp()
  connections.watch(failing('replica'))
  connections.watch(failing('replica'))
  await clock.advance(0)
  expect([connections.current, seen.opened]).toEqual([1, 1])
})

it.each([
  ['is replaced if nothing is answered afterwards', false, 1],
  ['stays if a later request is answered', true, 0],
])('after a failure in the client, the connection %s', async (_, isAnswered, expected) => {
  const { clock, connections } = setUp()
  connections.watch(failing('client'))
  await clock.advance(1)
  if (isAnswered) connections.watch(Promise.resolve())
  await clock.advance(SILENCE_MS)
  expect(connections.current).toBe(expected)
})

it('if no new connection can be opened, the old one stays, and the next silence causes another attempt', async () => {
  const { clock, seen, connections } = setUp(() => Promise.reject(new Error('refused')))
  for (const _ of [1, 2]) {
    connections.watch(never())
    await clock.advance(3 * SILENCE_MS)
  }
  expect([connections.current, seen]).toEqual([0, { opened: 2, closed: [] }])
})

it('close closes the current, the replaced and the opening connection once, and opens no other', async () => {
  const opening: (() => void)[] = []
  const { clock, seen, connections } = setUp(() => new Promise((resolve) => opening.push(resolve)))
  for (const isLast of [false, true]) {
    connections.watch(failing('replica'))
    await clock.advance(0)
    if (isLast) connections.close()
    opening.shift()?.()
    await clock.advance(0)
  }
  connections.watch(never())
  await clock.advance(10 * SILENCE_MS)
  expect(seen).toEqual({ opened: 2, closed: [1, 0, 2] })
})
