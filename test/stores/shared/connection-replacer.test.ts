// When a connection is replaced, and when it is left alone.
import { expect, it } from 'vitest'
import {
  CANDIDATE_INTERVAL_MS,
  ConnectionReplacer,
  type ErrorOrigin,
  FIRST_RESPONSE_TIMEOUT_MS,
  UNRESPONSIVE_AFTER_MS,
} from '../../../src/stores/shared/connection-replacer.js'
import { VirtualClock } from '../../../src/testing/index.js'

const never = () => new Promise<void>(() => {})
const failing = (origin: ErrorOrigin) => Promise.reject(origin)

/** Connections are numbers, from 0. */
function setUp(
  connect: () => Promise<void> = async () => {},
  probe: (number: number) => Promise<void> = async () => {},
) {
  const clock = new VirtualClock()
  const seen = { opened: 0, closed: [] as number[] }
  const connections = new ConnectionReplacer<number>(0, {
    clock,
    async open() {
      const number = ++seen.opened
      await connect()
      return number
    },
    probe,
    close: (number) => void seen.closed.push(number),
    originOf: (error) => error as ErrorOrigin,
  })
  return { clock, seen, connections }
}

it('responses, also errors of the server, cause no replacement', async () => {
  const { clock, seen, connections } = setUp()
  connections.watch(Promise.resolve())
  connections.watch(failing('server'))
  await clock.advance(10 * UNRESPONSIVE_AFTER_MS)
  expect(seen).toEqual({ opened: 0, closed: [] })
})

it('many unanswered requests cause one replacement, and the old connection is closed later', async () => {
  const { clock, seen, connections } = setUp()
  for (let i = 0; i < 4; i++) {
    connections.watch(never())
    await clock.advance(UNRESPONSIVE_AFTER_MS / 4)
  }
  expect([connections.current, seen.closed]).toEqual([1, []])
  await clock.advance(10 * UNRESPONSIVE_AFTER_MS)
  expect(seen).toEqual({ opened: 1, closed: [0] })
})

it('a request that blocks gets its blocking time in addition', async () => {
  const { clock, connections } = setUp()
  connections.watch(never(), 60_000)
  await clock.advance(60_000 + UNRESPONSIVE_AFTER_MS - 1)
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
  await clock.advance(UNRESPONSIVE_AFTER_MS)
  expect(connections.current).toBe(expected)
})

it('while every connection leads to a replica, two are opened each second', async () => {
  const { clock, seen, connections } = setUp()
  for (let ms = 0; ms < 10_000; ms += 10) {
    await clock.advance(10)
    connections.watch(failing('replica'))
  }
  expect(seen.opened).toBe(20)
})

it.each([
  ['cannot be opened', () => setUp(() => Promise.reject(new Error('refused')))],
  ['never respond', () => setUp(undefined, never)],
])('if new connections %s, one is tried every 5 seconds, until the old one responds', async (_, make) => {
  const { clock, seen, connections } = make()
  connections.watch(new Promise<void>((resolve) => clock.setTimer(3.5 * UNRESPONSIVE_AFTER_MS, resolve)))
  await clock.advance(3 * UNRESPONSIVE_AFTER_MS)
  expect(seen.opened).toBe(3)
  await clock.advance(10 * UNRESPONSIVE_AFTER_MS)
  expect([connections.current, seen.opened]).toEqual([0, 3])
  connections.watch(never())
  await clock.advance(UNRESPONSIVE_AFTER_MS)
  expect(seen.opened).toBe(4)
})

it('close closes the current, the replaced and the opening connection once, and opens no other', async () => {
  const opening: (() => void)[] = []
  const { clock, seen, connections } = setUp(() => new Promise((resolve) => opening.push(resolve)))
  for (const isLast of [false, true]) {
    connections.watch(failing('replica'))
    await clock.advance(0)
    if (isLast) connections.close()
    opening.shift()?.()
    await clock.advance(1_000)
  }
  connections.watch(never())
  await clock.advance(10 * UNRESPONSIVE_AFTER_MS)
  expect(seen).toEqual({ opened: 2, closed: [1, 0, 2] })
})

/** Sends a request that gets no response every second. */
async function keepAsking({ clock, connections }: ReturnType<typeof setUp>, durationMs: number): Promise<void> {
  for (let ms = 0; ms < durationMs; ms += 1_000) {
    if (connections.current === 0) connections.watch(never())
    await clock.advance(1_000)
  }
}

it('a new connection that needs almost 20 seconds to respond is used from then on, and later attempts are closed', async () => {
  const made = setUp(undefined, () => new Promise((resolve) => made.clock.setTimer(19_500, resolve)))
  await keepAsking(made, UNRESPONSIVE_AFTER_MS + 19_000)
  expect([made.connections.current, made.seen]).toEqual([0, { opened: 4, closed: [] }])
  await keepAsking(made, 2 * FIRST_RESPONSE_TIMEOUT_MS)
  expect([made.connections.current, made.seen]).toEqual([1, { opened: 4, closed: [2, 3, 4, 0] }])
})

it('a new connection that never responds does not hold up the next attempt', async () => {
  const made = setUp(undefined, async (number) => (number === 1 ? never() : undefined))
  await keepAsking(made, 2 * UNRESPONSIVE_AFTER_MS)
  expect([made.connections.current, made.seen.closed]).toEqual([2, [1]])
})

it('in a long outage, new connections that never respond do not pile up, and close closes them all', async () => {
  const made = setUp(undefined, never)
  const { seen, connections } = made
  await keepAsking(made, 10 * FIRST_RESPONSE_TIMEOUT_MS)
  expect([connections.current, seen.opened - seen.closed.length]).toEqual([
    0,
    FIRST_RESPONSE_TIMEOUT_MS / CANDIDATE_INTERVAL_MS,
  ])
  connections.close()
  await made.clock.advance(FIRST_RESPONSE_TIMEOUT_MS)
  expect(seen.closed.toSorted((a, b) => a - b)).toEqual([...Array(seen.opened + 1).keys()])
})

it('while a new connection has not responded, errors of a replica open no other for 5 seconds', async () => {
  const { clock, seen, connections } = setUp(undefined, never)
  for (let ms = 0; ms < UNRESPONSIVE_AFTER_MS; ms += 100) {
    connections.watch(failing('replica'))
    await clock.advance(100)
  }
  expect(seen.opened).toBe(1)
})

it('a new connection whose probe fails is closed, and the old one stays', async () => {
  const { clock, seen, connections } = setUp(undefined, () => failing('server'))
  connections.watch(failing('replica'))
  await clock.advance(0)
  expect([connections.current, seen.closed]).toEqual([0, [1]])
})

it('a connection that responds after close is not used', async () => {
  const { clock, seen, connections } = setUp(undefined, () => new Promise((resolve) => clock.setTimer(1_000, resolve)))
  connections.watch(failing('replica'))
  await clock.advance(0)
  connections.close()
  await clock.advance(FIRST_RESPONSE_TIMEOUT_MS)
  expect([connections.current, seen.closed]).toEqual([0, [0, 1]])
})
