// The batcher of the SQL stores: which operations share a statement, which wait, and what each call resolves to.
import { describe, expect, it } from 'vitest'
import { StoreError } from '../../../src/core/errors.js'
import { Batcher, type BatcherOptions } from '../../../src/stores/shared/batcher.js'
import { VirtualClock } from '../../../src/testing/clock.js'

interface Sent {
  readonly ops: readonly string[]
  readonly timeoutMs: number | undefined
  answer(): Promise<void>
  fail(error: Error): Promise<void>
}

function setUp(options: Partial<BatcherOptions<string, string>> = {}) {
  const sent: Sent[] = []
  const clock = new VirtualClock()
  const batcher = new Batcher<string, string>({
    keyOf: (op) => op.split('#')[0] ?? '',
    isPerKeyError: (error) => error.message.startsWith('bad'),
    clock,
    send: (ops, timeoutMs) =>
      new Promise((resolve, reject) => {
        const settled = async (end: () => void) => {
          end()
          await turn()
        }
        sent.push({
          ops,
          timeoutMs,
          answer: () => settled(() => resolve(ops.map((op) => `${op}!`))),
          fail: (error) => settled(() => reject(error)),
        })
      }),
    ...options,
  })
  const results: string[] = []
  const ask = (op: string, timeoutMs?: number, signal?: AbortSignal) => {
    const call = { ...(timeoutMs === undefined ? {} : { timeoutMs }), ...(signal === undefined ? {} : { signal }) }
    batcher.run(op, call).then(
      (answer) => results.push(answer),
      (error) => results.push(`${op}: ${error.outcome ?? ''} ${error.message}`),
    )
  }
  const batches = () => sent.map(({ ops }) => ops)
  return { ask, sent, results, batches, clock, batcher }
}

/** Runs all callbacks of promises that are settled already. */
const turn = () => new Promise<void>((resolve) => setImmediate(resolve))
const none = (message: string) => new StoreError(message, { outcome: 'none' })

describe('a batch', () => {
  it('has the operations of one turn of the event loop, and later those that came while a statement was running', async () => {
    const { ask, sent, results, batches } = setUp()
    for (const op of ['a', 'b']) ask(op)
    await turn()
    for (const op of ['c', 'd']) ask(op)
    await turn()
    ask('e')
    await turn()
    expect(batches()).toEqual([['a', 'b']])
    await sent[0]?.answer()
    expect(batches()).toEqual([
      ['a', 'b'],
      ['c', 'd', 'e'],
    ])
    await sent[1]?.answer()
    expect(results).toEqual(['a!', 'b!', 'c!', 'd!', 'e!'])
  })

  it('an answer that cannot be read rejects its own call only', async () => {
    const { batcher, sent } = setUp()
    const read = (answer: string) => {
      if (answer === 'a!') throw new Error('no token')
      return answer.length
    }
    const asked = Promise.allSettled(['a', 'bc'].map((op) => batcher.run(op, undefined, read)))
    await turn()
    await sent[0]?.answer()
    expect(await asked).toMatchObject([{ reason: { message: 'no token' } }, { value: 3 }])
  })

  it('no more statements run at the same time than the option allows', async () => {
    const { ask, sent, batches } = setUp({ statements: 2 })
    for (const op of ['a', 'b', 'c', 'd']) {
      ask(op)
      await turn()
    }
    expect(batches()).toEqual([['a'], ['b']])
    await sent[1]?.answer()
    expect(batches()).toEqual([['a'], ['b'], ['c', 'd']])
  })

  it('has each key once, batchMax operations at most, and the oldest first', async () => {
    const { ask, sent, batches } = setUp({ batchMax: 3 })
    for (const op of ['a#1', 'a#2', 'b#1', 'a#3', 'c#1', 'd#1']) ask(op)
    await turn()
    await sent[0]?.answer()
    await sent[1]?.answer()
    await sent[2]?.answer()
    expect(batches()).toEqual([['a#1', 'b#1', 'c#1'], ['a#2', 'd#1'], ['a#3']])
  })

  it('has only operations of the same group as its oldest one', async () => {
    const { ask, sent, batches } = setUp({ keyOf: (op) => op, groupOf: (op) => op.charAt(0) })
    for (const op of ['a#1', 'b#1', 'a#2', 'b#2']) ask(op)
    await turn()
    await sent[0]?.answer()
    expect(batches()).toEqual([
      ['a#1', 'a#2'],
      ['b#1', 'b#2'],
    ])
  })
})

describe('a statement that fails', () => {
  it('rejects all calls with an unknown outcome, and with an error that no single operation can have caused', async () => {
    for (const error of [new StoreError('bad, and cut off', { outcome: 'unknown' }), none('refused')]) {
      const { ask, sent, results, batches } = setUp()
      for (const op of ['a', 'b']) ask(op)
      await turn()
      await sent[0]?.fail(error)
      expect(results).toEqual([`a: ${error.outcome} ${error.message}`, `b: ${error.outcome} ${error.message}`])
      expect(batches()).toHaveLength(1)
    }
  })

  it('is sent again in halves when one operation may be the cause, and only that one rejects', async () => {
    const { ask, sent, results, batches } = setUp()
    for (const op of ['a', 'b', 'c']) ask(op)
    await turn()
    await sent[0]?.fail(none('bad data'))
    await sent[1]?.fail(none('bad data'))
    await sent[2]?.answer()
    await sent[3]?.fail(none('bad data'))
    await sent[4]?.answer()
    expect(batches().slice(1)).toEqual([['a', 'b'], ['a'], ['b'], ['c']])
    expect(results).toEqual(['a!', 'b: none bad data', 'c!'])
  })

  it('operations that timed out or were aborted while they waited are not sent, and reject with outcome none', async () => {
    const { ask, sent, results, batches, clock } = setUp()
    const leaving = new AbortController()
    ask('a', 30)
    await turn()
    ask('b', 20)
    ask('c', 40, leaving.signal)
    ask('d', 40)
    leaving.abort()
    await clock.advance(25)
    await sent[0]?.answer()
    expect(batches()).toEqual([['a'], ['d']])
    expect(sent.map(({ timeoutMs }) => timeoutMs)).toEqual([30, 15])
    expect(results.sort()).toEqual([
      'a!',
      'b: none not sent: the call timed out or was aborted while queued behind other calls; check whether the store is slow',
      'c: none not sent: the call timed out or was aborted while queued behind other calls; check whether the store is slow',
    ])
  })
})

describe('a slow statement', () => {
  it('holds up the next one for a moment only, and four of them may run at once', async () => {
    const { ask, sent, results, batches, clock } = setUp()
    ask('a')
    await turn()
    for (let i = 0; i < 8; i++) {
      ask(`b${i}`)
      await turn()
      await clock.advance(100)
    }
    expect(batches()).toHaveLength(5) // four slow ones, and one more
    expect(results).toEqual([])
    await sent[4]?.answer()
    expect(batches()[5]).toEqual(['b4', 'b5', 'b6', 'b7'])
    await sent[0]?.answer()
    await sent[5]?.answer()
    ask('c')
    await turn()
    ask('d')
    await turn()
    expect(batches().slice(6)).toEqual([['c']]) // the slow one that ended frees no second place
  })
})

it('a send that throws at once rejects its operations, and later operations are still sent', async () => {
  const { batcher } = setUp({
    send(ops) {
      if (ops.includes('a')) throw none('no connection')
      return Promise.resolve([...ops])
    },
  })
  await expect(batcher.run('a', {})).rejects.toThrow('no connection')
  expect(await batcher.run('b', {})).toBe('b')
})
