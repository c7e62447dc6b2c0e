// @module-tag unit
// `ConnectionReplacer` watches the requests on a connection. If it stops responding or leads to a replica, the replacer
// opens new connections and switches to the first that responds to a probe. These tests run in virtual time.
import { expect, it } from 'vitest'
import {
  CANDIDATE_INTERVAL_MS,
  ConnectionReplacer,
  type ErrorOrigin,
  FIRST_RESPONSE_TIMEOUT_MS,
  UNRESPONSIVE_AFTER_MS,
} from '../../../src/stores/shared/connection-replacer.js'
import { VirtualClock } from '../../../src/testing/index.js'

const neverResponds = () => new Promise<void>(() => {})
const failsIn = (origin: ErrorOrigin) => Promise.reject(origin)

/** A connection is a number: 0 is the original, and new ones count from 1. By default they open and respond at once. */
function setUp({
  connect = async () => {},
  probe = async () => {},
}: {
  connect?: () => Promise<void>
  probe?: (connection: number) => Promise<void>
} = {}) {
  const clock = new VirtualClock()
  const log = { openCount: 0, closed: [] as number[] }
  const replacer = new ConnectionReplacer<number>(0, {
    clock,
    async open() {
      const connection = ++log.openCount
      await connect()
      return connection
    },
    probe,
    close: (connection) => void log.closed.push(connection),
    originOf: (error) => error as ErrorOrigin,
  })
  return { clock, log, replacer }
}

it('a connection is kept while the server responds, even with errors', async () => {
  const { clock, log, replacer } = setUp()

  replacer.watch(Promise.resolve())
  replacer.watch(failsIn('server'))
  await clock.advance(10 * UNRESPONSIVE_AFTER_MS)

  expect(log).toEqual({ openCount: 0, closed: [] })
})

it('several unanswered requests cause one replacement, and the old connection is closed later', async () => {
  const { clock, log, replacer } = setUp()

  for (let i = 0; i < 4; i++) {
    replacer.watch(neverResponds())
    await clock.advance(UNRESPONSIVE_AFTER_MS / 4)
  }
  expect(replacer.current).toBe(1)
  expect(log.closed).toEqual([])

  await clock.advance(10 * UNRESPONSIVE_AFTER_MS)
  expect(log).toEqual({ openCount: 1, closed: [0] })
})

it('a blocking request counts as unanswered only after its blocking time plus the usual timeout', async () => {
  const { clock, replacer } = setUp()
  const blockingMs = 60_000

  replacer.watch(neverResponds(), blockingMs)
  await clock.advance(blockingMs + UNRESPONSIVE_AFTER_MS - 1)
  expect(replacer.current).toBe(0)

  await clock.advance(1)
  expect(replacer.current).toBe(1)
})

it('errors from a replica cause one immediate replacement', async () => {
  const { clock, log, replacer } = setUp()

  replacer.watch(failsIn('replica'))
  replacer.watch(failsIn('replica'))
  await clock.advance(0)

  expect(replacer.current).toBe(1)
  expect(log.openCount).toBe(1)
})

it.each([
  ['is replaced if no later request is answered', false, 1],
  ['is kept if a later request is answered', true, 0],
])('after a request fails in the client, the connection %s', async (_, isLaterRequestAnswered, expectedConnection) => {
  const { clock, replacer } = setUp()

  replacer.watch(failsIn('client'))
  await clock.advance(1)
  if (isLaterRequestAnswered) replacer.watch(Promise.resolve())
  await clock.advance(UNRESPONSIVE_AFTER_MS)

  expect(replacer.current).toBe(expectedConnection)
})

it('while every connection leads to a replica, only two are opened each second', async () => {
  const { clock, log, replacer } = setUp()

  for (let elapsedMs = 0; elapsedMs < 10_000; elapsedMs += 10) {
    await clock.advance(10)
    replacer.watch(failsIn('replica'))
  }

  expect(log.openCount).toBe(20)
})

it.each([
  ['cannot be opened', { connect: () => Promise.reject(new Error('refused')) }],
  ['never respond', { probe: neverResponds }],
])('if new connections %s, one is tried every 5 seconds until the old one responds', async (_, newConnections) => {
  const { clock, log, replacer } = setUp(newConnections)

  // The old connection responds between the third attempt and the fourth.
  replacer.watch(new Promise<void>((resolve) => clock.setTimer(3.5 * UNRESPONSIVE_AFTER_MS, resolve)))
  await clock.advance(3 * UNRESPONSIVE_AFTER_MS)
  expect(log.openCount).toBe(3)

  await clock.advance(10 * UNRESPONSIVE_AFTER_MS)
  expect(replacer.current).toBe(0)
  expect(log.openCount).toBe(3)

  // Another unanswered request starts the attempts again.
  replacer.watch(neverResponds())
  await clock.advance(UNRESPONSIVE_AFTER_MS)
  expect(log.openCount).toBe(4)
})

it('close() closes the current, the replaced and the opening connection once each, and opens no other', async () => {
  const pendingConnects: (() => void)[] = []
  const { clock, log, replacer } = setUp({ connect: () => new Promise((resolve) => pendingConnects.push(resolve)) })

  // First, connection 1 replaces connection 0. Then `close` is called while connection 2 is still opening.
  for (const closesWhileOpening of [false, true]) {
    replacer.watch(failsIn('replica'))
    await clock.advance(0)
    if (closesWhileOpening) replacer.close()
    pendingConnects.shift()?.()
    await clock.advance(1_000)
  }
  replacer.watch(neverResponds())
  await clock.advance(10 * UNRESPONSIVE_AFTER_MS)

  expect(log).toEqual({ openCount: 2, closed: [1, 0, 2] })
})

/** Lets `durationMs` pass, with one unanswered request each second while the original connection is in use. */
async function sendUnansweredRequests(
  { clock, replacer }: ReturnType<typeof setUp>,
  durationMs: number,
): Promise<void> {
  for (let elapsedMs = 0; elapsedMs < durationMs; elapsedMs += 1_000) {
    if (replacer.current === 0) replacer.watch(neverResponds())
    await clock.advance(1_000)
  }
}

it('a new connection that takes almost 20 seconds to respond is used, and the later attempts are closed', async () => {
  const fixture = setUp({ probe: () => new Promise((resolve) => fixture.clock.setTimer(19_500, resolve)) })
  const { log, replacer } = fixture

  // Stop just before connection 1 responds. Three more have been opened since, 5 seconds apart.
  await sendUnansweredRequests(fixture, UNRESPONSIVE_AFTER_MS + 19_000)
  expect(replacer.current).toBe(0)
  expect(log).toEqual({ openCount: 4, closed: [] })

  await sendUnansweredRequests(fixture, 2 * FIRST_RESPONSE_TIMEOUT_MS)
  expect(replacer.current).toBe(1)
  expect(log).toEqual({ openCount: 4, closed: [2, 3, 4, 0] })
})

it('a new connection that never responds does not delay the next attempt', async () => {
  const fixture = setUp({ probe: async (connection) => (connection === 1 ? neverResponds() : undefined) })

  await sendUnansweredRequests(fixture, 2 * UNRESPONSIVE_AFTER_MS)

  expect(fixture.replacer.current).toBe(2)
  expect(fixture.log.closed).toEqual([1])
})

it('in a long outage, new connections that never respond do not pile up, and close() closes them all', async () => {
  const fixture = setUp({ probe: neverResponds })
  const { clock, log, replacer } = fixture

  await sendUnansweredRequests(fixture, 10 * FIRST_RESPONSE_TIMEOUT_MS)
  const stillOpenCount = log.openCount - log.closed.length
  expect(replacer.current).toBe(0)
  expect(stillOpenCount).toBe(FIRST_RESPONSE_TIMEOUT_MS / CANDIDATE_INTERVAL_MS)

  replacer.close()
  await clock.advance(FIRST_RESPONSE_TIMEOUT_MS)
  const allConnections = [...Array(log.openCount + 1).keys()]
  expect(log.closed.toSorted((a, b) => a - b)).toEqual(allConnections)
})

it('while a new connection has not responded, errors from a replica open no other for 5 seconds', async () => {
  const { clock, log, replacer } = setUp({ probe: neverResponds })

  for (let elapsedMs = 0; elapsedMs < UNRESPONSIVE_AFTER_MS; elapsedMs += 100) {
    replacer.watch(failsIn('replica'))
    await clock.advance(100)
  }

  expect(log.openCount).toBe(1)
})

it('a new connection whose probe fails is closed, and the old one is kept', async () => {
  const { clock, log, replacer } = setUp({ probe: () => failsIn('server') })

  replacer.watch(failsIn('replica'))
  await clock.advance(0)

  expect(replacer.current).toBe(0)
  expect(log.closed).toEqual([1])
})

it('a new connection that responds after close() is not used', async () => {
  const { clock, log, replacer } = setUp({ probe: () => new Promise((resolve) => clock.setTimer(1_000, resolve)) })
  replacer.watch(failsIn('replica'))
  await clock.advance(0)

  replacer.close()
  await clock.advance(FIRST_RESPONSE_TIMEOUT_MS)

  expect(replacer.current).toBe(0)
  expect(log.closed).toEqual([0, 1])
})
