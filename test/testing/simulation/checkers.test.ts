// The checkers on short histories that are written by hand, for violations that a correct library never shows.
import { expect, it } from 'vitest'
import { checkers, type Ending, type Fact, type Served } from '../../../src/testing/index.js'
import { EventQueue } from '../../../src/testing/simulation/event-queue.js'

const at = { atMs: 0, process: 'A', key: 'k' }
const lease = { ...at, claim: 'c', token: 1 }
const asked: Fact = { is: 'asked', ...at, call: 'one', program: 'hold', waits: true }
const worked = (call: string, lost = ''): Fact => ({ is: 'worked', ...lease, call, threw: false, lost })
const settled = (outcome: string, ending: Ending = 'done'): Fact => ({
  is: 'settled',
  ...at,
  call: 'one',
  ending,
  outcome,
})
const wrote = (token: number, admitted: boolean): Fact => ({
  is: 'wrote',
  ...lease,
  token,
  register: 'fenced',
  over: 0,
  admitted,
})
const looked = (held: boolean): Fact => ({ is: 'looked', ...lease, held })
const granted = (token: number): Fact => {
  const answer = { is: 'granted', token, ttlMs: 1_000 } as Served['answer']
  return { is: 'served', ...lease, verb: 'acquire', storeMs: 0, copy: false, sent: 0, ttlMs: 1_000, answer }
}

it.each<[keyof typeof checkers, string, string, Fact[]]>([
  ['tokens', 'G3', 'a repeated acquire changed token 1 to 2', [granted(1), granted(2)]],
  ['expiry', 'G4', 'a renewal is sent for a lease that has ended', [{ is: 'renewed-late', ...lease }]],
  ['deadlines', 'G5', 'a lease on k that was lost is held again', [looked(false), looked(true)]],
  ['fence', 'G7', 'a write with token 1 landed over one with token 2', [wrote(2, true), wrote(1, true)]],
  ['fence', 'G7', 'a write with token 2 was refused for no reason', [wrote(1, true), wrote(2, false)]],
  ['quiet', 'G8', 'in the end: 2 wait', [{ is: 'left', ...at, guarantee: 'G8', about: '2 wait' }]],
  ['quiet', 'G9', 'a timer threw', [{ is: 'failure', ...at, about: 'a timer threw' }]],
  ['outcomes', 'G10', 'one ended with an unexpected error: TypeError', [asked, settled('TypeError', 'strange')]],
  ['outcomes', 'G10', 'one ended with the outcome of one, which has not ended', [asked, settled('returned one')]],
  ['outcomes', 'G10', 'one ended with the outcome of two', [asked, worked('two'), settled('returned two')]],
  ['outcomes', 'G10', 'one says threw one, but the work did not', [asked, worked('one'), settled('threw one')]],
  [
    'outcomes',
    'G10',
    'one kept quiet that its lease was lost: deadline',
    [asked, worked('one', 'deadline'), settled('returned one')],
  ],
])('the checker %s finds that %s is broken: %s', (name, guarantee, what, facts) => {
  const violation = checkers[name]({ facts, allows: {}, gapMsMax: 0, decides: 'store' })
  expect(violation).toMatchObject({ guarantee, what, second: facts.at(-1) })
})

it.each<[string, number, { process?: string; atMs?: number; steppedMs?: number }, string | undefined]>([
  ['gave up before the grant, by a clock that jumped 333 ms', 5_229, {}, undefined],
  ['waited on after the grant, by a clock that jumped 333 ms', 5_240, {}, 'G8'],
  ['waited on while the clock of another process jumped', 5_229, { process: 'B' }, 'G8'],
  ['waited on, and asked after the jump', 5_229, { atMs: -1 }, 'G8'],
  ['gave up before the grant, by a clock that jumped back', 4_896, { steppedMs: -333 }, undefined],
])('the checker of the order judges an overtaken caller that %s', (_, waitedMs, jump, guarantee) => {
  const facts: Fact[] = [
    asked,
    { ...asked, call: 'two' },
    { is: 'fault', fault: 'step', about: '', process: 'A', atMs: 3_500, steppedMs: 333, ...jump },
    { is: 'holds', ...lease, atMs: 4_900, call: 'two', minHoldMs: 0, marginMs: 0, listens: false },
    { is: 'settled', ...at, atMs: 5_158, call: 'one', ending: 'held', outcome: '', waitedMs },
  ]
  expect(checkers.order({ facts, allows: {}, gapMsMax: 0, decides: 'store' })?.guarantee).toBe(guarantee)
})

it.each<[string, Partial<Fact>, 'settled' | 'crash', string | undefined]>([
  ['gave up before the grant, by a fast clock', { clockRate: 1.3 }, 'settled', undefined],
  ['waited on after the grant, by a slow clock', { clockRate: 0.7 }, 'settled', 'G8'],
  ['gave up before the grant, and crashed before its call ended', { waitMs: 800 }, 'crash', undefined],
  ['waited on after the grant, and crashed', { waitMs: 1_000 }, 'crash', 'G8'],
])('the checker of the order judges an overtaken caller that %s', (_, first, end, guarantee) => {
  const facts: Fact[] = [
    { ...asked, ...first } as Fact,
    { ...asked, call: 'two' },
    { is: 'holds', ...lease, atMs: 900, call: 'two', minHoldMs: 0, marginMs: 0, listens: false },
    end === 'crash'
      ? { is: 'fault', fault: 'crash', about: '', process: 'A', atMs: 950 }
      : { is: 'settled', ...at, atMs: 3_000, call: 'one', ending: 'held', outcome: '', waitedMs: 1_000 },
  ]
  expect(checkers.order({ facts, allows: {}, gapMsMax: 0, decides: 'store' })?.guarantee).toBe(guarantee)
})

it.each([
  ['ended just before the grant', 14_000, 14_001, undefined],
  ['ended long before the grant', 5_000, 14_001, 'G8'],
  ['waited for longer than an answer may take', 30_000, 30_001, 'G8'],
])('the checker of waiting judges a waiter behind a release that %s', (_, releasedMs, grantedMs, guarantee) => {
  const facts: Fact[] = [
    worked('one'),
    { ...asked, call: 'two' },
    { is: 'phase', atMs: 1, phase: 'liveness' },
    { ...settled('returned one'), atMs: releasedMs },
    { ...granted(2), atMs: grantedMs },
  ]
  expect(checkers.waiting({ facts, allows: {}, gapMsMax: 8_000, decides: 'store' })?.guarantee).toBe(guarantee)
})

it('a loop without a delay ends the run with an error', async () => {
  const schedule = new EventQueue()
  const again = (): void => void schedule.after(0, again, true)
  again()
  await expect(schedule.runUntil(1)).rejects.toThrow('a loop without a delay')
})
