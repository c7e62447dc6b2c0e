// Benchmarks of throughput. Their subjects take turns in slices of 40 ms, and each is compared with the baseline within
// the same turn, so that changes in the machine's speed cancel out. These tests use virtual time, so figures are exact.
import { describe, expect, it } from 'vitest'
import { HOLDFAST, ONE, PEER, type RateColumn, type RateSubject } from '../harness/benchmark.js'
import { runSlices } from '../harness/slices.js'
import { isWinner } from '../harness/winner.js'

/** As the cost of a subject, this makes its calls throw. */
const FAILS = Number.NaN

/** A machine on which each call advances the clock by its cost, multiplied by the current slowdown. */
class VirtualMachine {
  nowMs = 0
  /** Records when subjects open and close, and a subject's name whenever it takes over from another. */
  readonly log: string[] = []
  slowdownAt = (_nowMs: number) => 1

  createSubject(name: string, costMs: number, overrides: Partial<RateSubject> = {}): RateSubject {
    return {
      name,
      open: (defer) => {
        this.log.push(`open ${name}`)
        defer(() => this.log.push(`close ${name}`))
        return () => {
          if (Number.isNaN(costMs)) throw new Error(`${name} failed`)
          if (this.log.at(-1) !== name) this.log.push(name)
          this.nowMs += costMs * this.slowdownAt(this.nowMs)
        }
      },
      ...overrides,
    }
  }

  /** Measures the subjects against the baseline 'raw', whose calls cost 1 ms. Each round has 10 turns. */
  run(subjects: RateSubject[], { withPeers = true, columns = [ONE] as RateColumn[] } = {}) {
    const comparisons = [{ columns, baseline: this.createSubject('raw', 1), subjects }]
    return runSlices({ title: 'x', seconds: 0, comparisons }, { rounds: 5, seconds: 0.4, withPeers }, () => this.nowMs)
  }
}

describe('runSlices', () => {
  it('keeps all subjects open, gives each 40 ms per turn, and reverses their order after each turn', async () => {
    const machine = new VirtualMachine()

    await machine.run([machine.createSubject('a', 1), machine.createSubject('b', 1)])

    expect(machine.log.slice(0, 6)).toEqual(['open raw', 'raw', 'open a', 'a', 'open b', 'b'])
    // These are three turns. The subject that ends a turn also starts the next, and is logged only once.
    expect(machine.log.slice(6, 13)).toEqual(['raw', 'a', 'b', 'a', 'raw', 'a', 'b'])
    expect(machine.log.slice(-3)).toEqual(['close b', 'close a', 'close raw'])

    // Each of the 3 subjects gets a trial slice, and then 10 slices in the warm-up and in each of the 5 counted rounds.
    expect(machine.log.filter((entry) => entry === 'a')).toHaveLength(1 + 60)
    expect(machine.nowMs).toBe(3 * 61 * 40)
  })

  it('finds the true ratio on a machine whose speed changes fourfold twice a second', async () => {
    const machine = new VirtualMachine()
    machine.slowdownAt = (nowMs) => (nowMs % 1_000 < 500 ? 1 : 4)

    const { figures } = await machine.run([machine.createSubject(HOLDFAST, 2)])

    expect(figures[1]).toEqual({ row: HOLDFAST, column: ONE.title, unit: '×', median: 0.5, min: 0.5, max: 0.5 })
  })

  it('reports the baseline in calls per second, and marks only a peer that beats Holdfast as a winner', async () => {
    const machine = new VirtualMachine()
    const peers = [
      machine.createSubject('slow', 4, PEER),
      machine.createSubject('equal', 2, PEER),
      machine.createSubject('fast', 1, PEER),
    ]

    const measured = await machine.run([machine.createSubject(HOLDFAST, 2), ...peers])

    expect(measured.figures.map((figure) => [figure.median, figure.unit, isWinner(figure, measured)])).toEqual([
      [1_000, '/s', false], // the baseline
      [0.5, '×', false], // Holdfast
      [0.25, '×', false], // slow
      [0.5, '×', false], // equal
      [1, '×', true], // fast
    ])
  })

  it('with addedTo, reports how many ms longer each subject takes per call than that one', async () => {
    const machine = new VirtualMachine()
    const addedTo = machine.createSubject('none', 1)
    const baseline = machine.createSubject('raw', 2)
    const own = machine.createSubject('own', 5)
    const comparisons = [{ columns: [ONE], baseline, subjects: [own, addedTo], addedTo }]
    const pace = { rounds: 5, seconds: 0.1, withPeers: false }

    const { figures } = await runSlices({ title: 'x', seconds: 0, comparisons }, pace, () => machine.nowMs)

    const addedFigures = figures.filter(({ table }) => table === 'added ms')
    expect(addedFigures.map(({ row, median }) => `${row} ${median}`)).toEqual(['raw 1', 'own 4'])
  })

  it('makes inFlight concurrent calls, and skips a subject that supports only one at a time', async () => {
    const machine = new VirtualMachine()
    let inFlight = 0
    let peakInFlight = 0
    const countingCall = async () => {
      peakInFlight = Math.max(peakInFlight, ++inFlight)
      await Promise.resolve()
      machine.nowMs++
      inFlight--
    }
    const subjects = [{ name: 'a', open: () => countingCall }, machine.createSubject('b', 1, { oneAtATime: true })]

    const { figures } = await machine.run(subjects, { columns: [{ title: '8', inFlight: 8 }] })

    expect(peakInFlight).toBe(8)
    expect(figures.map(({ row }) => row)).toEqual(['raw', 'a'])
  })

  it('measures peers only if withPeers is set, and leaves out a failing peer with a note', async () => {
    const machine = new VirtualMachine()
    const peers = [machine.createSubject('works', 1, PEER), machine.createSubject('fails', FAILS, PEER)]

    expect(await machine.run(peers, { withPeers: false })).toMatchObject({ figures: [{ row: 'raw' }], notes: [] })
    expect(await machine.run(peers)).toMatchObject({
      figures: [{ row: 'raw' }, { row: 'works' }],
      notes: ['Left out, since calls fail here: fails.'],
    })
  })

  it('measures a library on the faster of its two clients, and marks it if that is the auto-pipelined one', async () => {
    const machine = new VirtualMachine()
    const createPeer = (name: string, pipelinedCostMs: number) =>
      machine.createSubject(name, 2, { ...PEER, openPipelined: machine.createSubject(name, pipelinedCostMs).open })

    const { figures } = await machine.run([createPeer('gains', 1), createPeer('loses', 4), createPeer('fails', FAILS)])

    expect(figures.slice(1).map(({ row, median, isPipelined }) => [row, median, isPipelined])).toEqual([
      ['gains', 1, true],
      ['loses', 0.5, undefined],
      ['fails', 0.5, undefined],
    ])
  })

  it('rejects if a call of Holdfast fails, and still closes all subjects', async () => {
    const machine = new VirtualMachine()

    await expect(machine.run([machine.createSubject(HOLDFAST, FAILS)])).rejects.toThrow('Holdfast failed')

    expect(machine.log.slice(-2)).toEqual(['close Holdfast', 'close raw'])
  })

  it("rejects if a subject's cleanup fails, and still closes the baseline", async () => {
    const machine = new VirtualMachine()
    // A cleanup may check that the measurement was valid, so its error must not be swallowed.
    const open: RateSubject['open'] = (defer) => {
      defer(() => Promise.reject(new Error('has loaded')))
      return () => machine.nowMs++
    }

    await expect(machine.run([{ name: 'a', open }])).rejects.toThrow('has loaded')

    expect(machine.log.at(-1)).toBe('close raw')
  })
})
