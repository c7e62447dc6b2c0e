// Checks the rule of `limit` exhaustively for four clients (five in the soak), and that each departure from it does harm.
import { expect, it } from 'vitest'
import { LIMIT_MAX as READER } from '../../../src/protocol/contract.js'
import { explore } from './explorer.js'
import { type Fault, LimitModel, type Violation } from './limit-model.js'

const readersAndWriter = [READER, READER, READER, 1]
const fiveClients: [string, number[]][] = process.env.HOLDFAST_SOAK
  ? [['a semaphore of 2 with five clients', [2, 2, 2, 2, 2]]]
  : []

it.each<[string, number[]]>([
  ['a semaphore of 2', [2, 2, 2, 2]],
  ['a semaphore of 3', [3, 3, 3, 3]],
  ['three readers and one writer', readersAndWriter],
  ['two readers and two writers', [READER, READER, 1, 1]],
  ['a deploy that changes 3 to 2', [3, 3, 3, 2]],
  ['a deploy that changes 1 to 3', [1, 1, 3, 3]],
  ...fiveClients,
])('%s: no invariant is violated, and no client starves', { timeout: 600_000 }, (_, limits) => {
  const model = new LimitModel(limits)
  expect([...explore(model).broken]).toEqual([])
  expect([...limits.keys()].filter((client) => model.starves(client))).toEqual([])
})

it.each<[Fault, Violation]>([
  ['ignores the queue', 'overtaken'],
  ['ignores the queue', 'wrong wake-ups'],
  ['admits only the first waiter', 'kept out'],
  ['checks only the limit of the request', 'too many holders'],
  ['hands over without asking the store', 'too many holders'],
  ['forgets ended claims', 'ended claim holds'],
])('control: a lock that %s leads to "%s"', (fault, violation) => {
  const { broken } = explore(new LimitModel(readersAndWriter, fault), { until: [violation] })
  expect([...broken.keys()]).toContain(violation)
})

it.each<Fault>(['ignores the queue', 'checks only the limit of the request'])(
  'control: a lock that %s lets a writer starve',
  (fault) => {
    expect(new LimitModel(readersAndWriter, fault).starves(3)).toBe(true)
  },
)
