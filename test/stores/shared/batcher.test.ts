// @module-tag unit
// `Batcher` lets concurrent operations of an SQL store share a statement. These tests check which operations are sent
// together, which have to wait, and how each call settles.
import { describe, expect, it } from 'vitest'
import { StoreError } from '../../../src/core/errors.js'
import { FlushScheduler } from '../../../src/core/flush-scheduler.js'
import { Batcher, type BatcherOptions } from '../../../src/stores/shared/batcher.js'
import { VirtualClock } from '../../../src/testing/clock.js'

/** A statement that the batcher has sent. It keeps running until the test calls `succeed` or `fail`. */
interface SentStatement {
  readonly ops: readonly string[]
  readonly timeoutMs: number | undefined
  succeed(): Promise<void>
  fail(error: Error): Promise<void>
}

/**
 * An operation is a string, whose key is the part before any `#`. The response to `a` is `a!`. An error whose message
 * starts with "bad" may have been caused by a single operation.
 */
function setUp(options: Partial<BatcherOptions<string, string>> = {}) {
  const statements: SentStatement[] = []
  const clock = new VirtualClock()
  const batcher = new Batcher<string, string>({
    keyOf: (op) => op.split('#')[0] ?? '',
    isPerKeyError: (error) => error.message.startsWith('bad'),
    clock,
    send: (ops, timeoutMs) =>
      new Promise((resolve, reject) => {
        const settleAndFlush = async (settle: () => void) => {
          settle()
          await flushPromises()
        }
        statements.push({
          ops,
          timeoutMs,
          succeed: () => settleAndFlush(() => resolve(ops.map((op) => `${op}!`))),
          fail: (error) => settleAndFlush(() => reject(error)),
        })
      }),
    ...options,
  })

  /** For each call that has settled: its response, or "<operation>: <outcome> <message>" if it rejected. */
  const results: string[] = []
  const startCall = (op: string, timeoutMs?: number, signal?: AbortSignal) => {
    const call = { ...(timeoutMs === undefined ? {} : { timeoutMs }), ...(signal === undefined ? {} : { signal }) }
    batcher.run(op, call).then(
      (response) => results.push(response),
      (error) => results.push(`${op}: ${error.outcome ?? ''} ${error.message}`),
    )
  }
  const sentBatches = () => statements.map(({ ops }) => ops)
  return { startCall, statements, results, sentBatches, clock, batcher }
}

/** Runs the callbacks of all promises that have already settled. */
const flushPromises = () => new Promise<void>((resolve) => setImmediate(resolve))
const notAppliedError = (message: string) => new StoreError(message, { outcome: 'none' })

describe('batching', () => {
  it('concurrent calls share a statement, and calls that arrive while it runs share the next one', async () => {
    const { startCall, statements, results, sentBatches } = setUp()

    for (const op of ['a', 'b']) startCall(op)
    await flushPromises()
    for (const op of ['c', 'd']) startCall(op)
    await flushPromises()
    startCall('e')
    await flushPromises()
    expect(sentBatches()).toEqual([['a', 'b']])

    await statements[0]?.succeed()
    expect(sentBatches()).toEqual([
      ['a', 'b'],
      ['c', 'd', 'e'],
    ])

    await statements[1]?.succeed()
    expect(results).toEqual(['a!', 'b!', 'c!', 'd!', 'e!'])
  })

  it('a response that cannot be parsed rejects only its own call', async () => {
    const { batcher, statements } = setUp()
    const parse = (response: string) => {
      if (response === 'a!') throw new Error('no token')
      return response.length
    }

    const calls = Promise.allSettled(['a', 'bc'].map((op) => batcher.run(op, undefined, parse)))
    await flushPromises()
    await statements[0]?.succeed()

    expect(await calls).toMatchObject([{ reason: { message: 'no token' } }, { value: 'bc!'.length }])
  })

  it('with `statements: 2`, a third statement waits until one of the first two has finished', async () => {
    const { startCall, statements, sentBatches } = setUp({ statements: 2 })

    for (const op of ['a', 'b', 'c', 'd']) {
      startCall(op)
      await flushPromises()
    }
    expect(sentBatches()).toEqual([['a'], ['b']])

    await statements[1]?.succeed()
    expect(sentBatches()).toEqual([['a'], ['b'], ['c', 'd']])
  })

  it('a batch takes the oldest operations, at most `batchMax` of them, and one for each key', async () => {
    const { startCall, statements, sentBatches } = setUp({ batchMax: 3 })

    for (const op of ['a#1', 'a#2', 'b#1', 'a#3', 'c#1', 'd#1']) startCall(op)
    await flushPromises()
    await statements[0]?.succeed()
    await statements[1]?.succeed()
    await statements[2]?.succeed()

    expect(sentBatches()).toEqual([['a#1', 'b#1', 'c#1'], ['a#2', 'd#1'], ['a#3']])
  })

  it('with `groupOf`, a batch takes only operations from the group of its oldest one', async () => {
    const { startCall, statements, sentBatches } = setUp({ keyOf: (op) => op, groupOf: (op) => op.charAt(0) })

    for (const op of ['a#1', 'b#1', 'a#2', 'b#2']) startCall(op)
    await flushPromises()
    await statements[0]?.succeed()

    expect(sentBatches()).toEqual([
      ['a#1', 'a#2'],
      ['b#1', 'b#2'],
    ])
  })
})

describe('failures', () => {
  it('a failed batch is not resent if its outcome is unknown, or if no single operation can be the cause', async () => {
    for (const error of [new StoreError('bad, and cut off', { outcome: 'unknown' }), notAppliedError('refused')]) {
      const { startCall, statements, results, sentBatches } = setUp()
      for (const op of ['a', 'b']) startCall(op)
      await flushPromises()

      await statements[0]?.fail(error)

      expect(results).toEqual([`a: ${error.outcome} ${error.message}`, `b: ${error.outcome} ${error.message}`])
      expect(sentBatches()).toHaveLength(1)
    }
  })

  it('a failed batch is resent in halves if one operation may be the cause, and only that call rejects', async () => {
    const { startCall, statements, results, sentBatches } = setUp()
    for (const op of ['a', 'b', 'c']) startCall(op)
    await flushPromises()

    // Every statement that contains `b` fails.
    await statements[0]?.fail(notAppliedError('bad data'))
    await statements[1]?.fail(notAppliedError('bad data'))
    await statements[2]?.succeed()
    await statements[3]?.fail(notAppliedError('bad data'))
    await statements[4]?.succeed()

    expect(sentBatches().slice(1)).toEqual([['a', 'b'], ['a'], ['b'], ['c']])
    expect(results).toEqual(['a!', 'b: none bad data', 'c!'])
  })

  it('a queued call that times out or is aborted is not sent, and rejects with the outcome "none"', async () => {
    const { startCall, statements, results, sentBatches, clock } = setUp()
    const controller = new AbortController()
    startCall('a', 30)
    await flushPromises()

    // While `a` runs, `b` times out and `c` is aborted. `d` has 15 of its 40 ms left.
    startCall('b', 20)
    startCall('c', 40, controller.signal)
    startCall('d', 40)
    controller.abort()
    await clock.advance(25)
    await statements[0]?.succeed()

    expect(sentBatches()).toEqual([['a'], ['d']])
    expect(statements.map(({ timeoutMs }) => timeoutMs)).toEqual([30, 15])
    expect(results.sort()).toEqual([
      'a!',
      'b: none not sent: the call timed out or was aborted while queued behind other calls; check whether the store is slow',
      'c: none not sent: the call timed out or was aborted while queued behind other calls; check whether the store is slow',
    ])
  })
})

describe('slow statements', () => {
  it('up to four slow statements give up their slot, so that they delay later calls only briefly', async () => {
    const { startCall, statements, results, sentBatches, clock } = setUp()

    // No statement finishes, and each counts as slow after 50 ms.
    startCall('a')
    await flushPromises()
    for (let i = 0; i < 8; i++) {
      startCall(`b${i}`)
      await flushPromises()
      await clock.advance(100)
    }
    expect(sentBatches()).toHaveLength(5) // four without a slot, and one in the only slot
    expect(results).toEqual([])

    await statements[4]?.succeed()
    expect(sentBatches()[5]).toEqual(['b4', 'b5', 'b6', 'b7'])

    // The first statement has already given up its slot, so finishing must not free a second slot for `d`.
    await statements[0]?.succeed()
    await statements[5]?.succeed()
    startCall('c')
    await flushPromises()
    startCall('d')
    await flushPromises()
    expect(sentBatches().slice(6)).toEqual([['c']])
  })
})

it('if `send` throws synchronously, its calls reject, and later calls are still sent', async () => {
  const { batcher } = setUp({
    send(ops) {
      if (ops.includes('a')) throw notAppliedError('no connection')
      return Promise.resolve([...ops])
    },
  })

  await expect(batcher.run('a', {})).rejects.toThrow('no connection')
  expect(await batcher.run('b', {})).toBe('b')
})

describe('two batchers of one store', () => {
  /** The turn of the event loop ends only when the test calls `endTurn`. */
  function setUpStore() {
    const endOfTurnCallbacks: (() => void)[] = []
    const clock = Object.assign(new VirtualClock(), { soon: (fn: () => void) => void endOfTurnCallbacks.push(fn) })
    const flushScheduler = new FlushScheduler(clock)
    const endTurn = () => endOfTurnCallbacks.splice(0).map((fn) => fn())
    return { acquires: setUp({ flushScheduler }), releases: setUp({ flushScheduler }), endTurn }
  }

  it('while one runs a statement, the other collects the calls of a whole turn', async () => {
    const { acquires, releases, endTurn } = setUpStore()
    acquires.startCall('a')
    await flushPromises()
    expect(acquires.sentBatches()).toEqual([['a']])

    for (const op of ['b', 'c']) {
      releases.startCall(op)
      await flushPromises()
    }
    endTurn()

    expect(releases.sentBatches()).toEqual([['b', 'c']])
  })

  it('if the turn never ends, as under fake timers, the end of the statement sends the collected calls', async () => {
    const { acquires, releases } = setUpStore()
    acquires.startCall('a')
    await flushPromises()
    releases.startCall('b')

    await acquires.statements[0]?.succeed()

    expect(releases.sentBatches()).toEqual([['b']])
  })
})
