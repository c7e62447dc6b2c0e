import { describe, expect, it } from 'vitest'
import { HOLDFAST, ONE, PEER, type RateColumn, type RateSubject } from '../harness/benchmark.js'
import { runSlices } from '../harness/slices.js'
import { isWinner } from '../harness/winner.js'

/** A machine in virtual time, on which each call takes its cost times the slowness of the moment. */
class Machine {
  nowMs = 0
  readonly log: string[] = []
  slowness = (_nowMs: number) => 1

  subject(name: string, costMs: number, more: Partial<RateSubject> = {}): RateSubject {
    return {
      name,
      open: (defer) => {
        this.log.push(`open ${name}`)
        defer(() => this.log.push(`close ${name}`))
        return () => {
          if (Number.isNaN(costMs)) throw new Error(`${name} failed`)
          if (this.log.at(-1) !== name) this.log.push(name)
          this.nowMs += costMs * this.slowness(this.nowMs)
        }
      },
      ...more,
    }
  }

  run(subjects: RateSubject[], { withPeers = true, columns = [ONE] as RateColumn[] } = {}) {
    const comparisons = [{ columns, baseline: this.subject('raw', 1), subjects }]
    return runSlices({ title: 'x', seconds: 0, comparisons }, { rounds: 5, seconds: 0.4, withPeers }, () => this.nowMs)
  }
}

describe('a run in slices', () => {
  it('keeps all subjects open, and turns their order round in each turn of 40 ms', async () => {
    const machine = new Machine()
    await machine.run([machine.subject('a', 1), machine.subject('b', 1)])
    expect(machine.log.slice(0, 6)).toEqual(['open raw', 'raw', 'open a', 'a', 'open b', 'b'])
    expect(machine.log.slice(6, 13)).toEqual(['raw', 'a', 'b', 'a', 'raw', 'a', 'b'])
    expect(machine.log.slice(-3)).toEqual(['close b', 'close a', 'close raw'])
    // One trial, then a warm-up round and 5 counted rounds of 10 turns.
    expect(machine.log.filter((name) => name === 'a')).toHaveLength(1 + 60)
    expect(machine.nowMs).toBe(3 * 61 * 40)
  })

  it('finds the true ratio on a machine whose speed changes fourfold twice a second', async () => {
    const machine = new Machine()
    machine.slowness = (nowMs) => (nowMs % 1_000 < 500 ? 1 : 4)
    const { figures } = await machine.run([machine.subject(HOLDFAST, 2)])
    expect(figures[1]).toEqual({ row: HOLDFAST, column: ONE.title, unit: '×', median: 0.5, min: 0.5, max: 0.5 })
  })

  it('shows the baseline as calls per second, and marks only the peer that is faster', async () => {
    const machine = new Machine()
    const peers = [
      machine.subject('slow', 4, PEER),
      machine.subject('equal', 2, PEER),
      machine.subject('fast', 1, PEER),
    ]
    const measured = await machine.run([machine.subject(HOLDFAST, 2), ...peers])
    const { figures } = measured
    expect(figures.map((figure) => [figure.median, figure.unit, isWinner(figure, measured)])).toEqual([
      [1_000, '/s', false],
      [0.5, '×', false],
      [0.25, '×', false],
      [0.5, '×', false],
      [1, '×', true],
    ])
  })

  it('gives the ms that each row adds to a call of the subject addedTo', async () => {
    const machine = new Machine()
    const [addedTo, baseline, own] = [machine.subject('none', 1), machine.subject('raw', 2), machine.subject('own', 5)]
    const comparisons = [{ columns: [ONE], baseline, subjects: [own, addedTo], addedTo }]
    const pace = { rounds: 5, seconds: 0.1, withPeers: false }
    const { figures } = await runSlices({ title: 'x', seconds: 0, comparisons }, pace, () => machine.nowMs)
    const added = figures.filter(({ table }) => table === 'added ms')
    expect(added.map(({ row, median }) => `${row} ${median}`)).toEqual(['raw 1', 'own 4'])
  })

  it('keeps the given number of calls in flight, except for a subject that runs one at a time', async () => {
    const machine = new Machine()
    let [inFlight, most] = [0, 0]
    const counting = async () => {
      most = Math.max(most, ++inFlight)
      await Promise.resolve()
      machine.nowMs++
      inFlight--
    }
    const subjects = [{ name: 'a', open: () => counting }, machine.subject('b', 1, { oneAtATime: true })]
    const { figures } = await machine.run(subjects, { columns: [{ title: '8', inFlight: 8 }] })
    expect(most).toBe(8)
    expect(figures.map(({ row }) => row)).toEqual(['raw', 'a'])
  })

  it('runs peers only where that is asked, and names a peer that fails', async () => {
    const machine = new Machine()
    const peers = [machine.subject('works', 1, PEER), machine.subject('fails', Number.NaN, PEER)]
    expect(await machine.run(peers, { withPeers: false })).toMatchObject({ figures: [{ row: 'raw' }], notes: [] })
    expect(await machine.run(peers)).toMatchObject({
      figures: [{ row: 'raw' }, { row: 'works' }],
      notes: ['Left out, since calls fail here: fails.'],
    })
  })

  it('fails if Holdfast fails, and closes all subjects', async () => {
    const machine = new Machine()
    await expect(machine.run([machine.subject(HOLDFAST, Number.NaN)])).rejects.toThrow('Holdfast failed')
    expect(machine.log.slice(-2)).toEqual(['close Holdfast', 'close raw'])
  })

  it('fails if the check in a cleanup fails', async () => {
    const machine = new Machine()
    const open: RateSubject['open'] = (defer) => {
      defer(() => Promise.reject(new Error('has loaded')))
      return () => machine.nowMs++
    }
    await expect(machine.run([{ name: 'a', open }])).rejects.toThrow('has loaded')
    expect(machine.log.at(-1)).toBe('close raw')
  })
})
