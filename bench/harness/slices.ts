// Measures rates. Subjects stay open together and take turns in short slices, so that a change in the machine's speed
// meets all of them alike. A figure is the median of the ratios to the baseline within each turn.
import { setImmediate } from 'node:timers/promises'
import type { Call, Comparison, Defer, Pace, RateColumn, RateSubject, Rates, Slice } from './benchmark.js'
import { withCleanups } from './cleanups.js'
import { orderOf } from './order.js'
import { compared, type Figure, type Measured } from './result.js'
import { spreadOfRounds } from './statistics.js'
import { serveSlice } from './web-server.js'

const SLICE_MS = 40

/** An open subject. */
interface Runner {
  readonly subject: RateSubject
  readonly call: Call
  /** The number of calls that each worker has made. */
  readonly made: number[]
}

/** The slice of each subject in one turn. */
type Turn = ReadonlyMap<RateSubject, Slice>

export async function runSlices(benchmark: Rates, pace: Pace, nowMs = () => performance.now()): Promise<Measured> {
  const figures: Figure[] = []
  const notes = benchmark.note === undefined ? [] : [await benchmark.note()]
  for (const comparison of benchmark.comparisons) {
    const measured = await withCleanups((defer) => new Turns(comparison, pace, nowMs).measure(defer))
    const { title } = comparison
    figures.push(...measured.figures.map((figure) => (title === undefined ? figure : { table: title, ...figure })))
    notes.push(...measured.notes.map((note) => (title === undefined ? note : `${title}. ${note}`)))
  }
  return { rounds: pace.rounds, figures, notes }
}

class Turns {
  readonly #comparison: Comparison
  readonly #pace: Pace
  readonly #nowMs: () => number
  readonly #runners: Runner[] = []

  constructor(comparison: Comparison, pace: Pace, nowMs: () => number) {
    this.#comparison = comparison
    this.#pace = pace
    this.#nowMs = nowMs
  }

  async measure(defer: Defer): Promise<Measured> {
    const { rounds, onProgress } = this.#pace
    onProgress?.('warm-up')
    const leftOut = await this.#open(defer)
    // Code that subjects share, such as a client's, is compiled for all of them only while they take turns.
    for (const column of this.#comparison.columns) await this.#round(column)
    // The columns alternate, so that the rounds of each are spread over the whole run.
    const columns = this.#comparison.columns.map((column) => ({ column, turns: [] as Turn[][] }))
    for (let round = 1; round <= rounds; round++) {
      onProgress?.(`round ${round} of ${rounds}`)
      for (const { column, turns } of columns) turns.push(await this.#round(column))
    }
    return {
      rounds,
      figures: columns.flatMap(({ column, turns }) => [
        ...this.#figures(column, turns),
        ...this.#addedMs(column, turns),
      ]),
      notes: leftOut.length === 0 ? [] : [`Left out, since calls fail here: ${leftOut.join(', ')}.`],
    }
  }

  /** Opens the subjects and tries each for one slice. Returns the names of the peers that failed. */
  async #open(defer: Defer): Promise<string[]> {
    const { baseline, subjects, columns } = this.#comparison
    const { withPeers, onProgress } = this.#pace
    const leftOut: string[] = []
    for (const subject of [baseline, ...subjects].filter(({ isPeer }) => withPeers || !isPeer)) {
      try {
        const runner = { subject, call: await subject.open(defer), made: [] }
        for (const column of columns) if (runsIn(column, subject)) await this.#slice(runner, column, SLICE_MS)
        this.#runners.push(runner)
      } catch (error) {
        if (!subject.isPeer) throw error
        onProgress?.(`${subject.name} is left out: ${String(error)}`)
        leftOut.push(subject.name)
      }
    }
    return leftOut
  }

  async #round(column: RateColumn): Promise<Turn[]> {
    const runners = this.#runners.filter(({ subject }) => runsIn(column, subject))
    const endMs = this.#nowMs() + 1_000 * this.#pace.seconds * runners.length
    const turns: Turn[] = []
    // An even number of turns has both orders equally often.
    while (this.#nowMs() < endMs || turns.length % 2 === 1) {
      const slices = new Map<RateSubject, Slice>()
      for (const runner of orderOf(runners, turns.length)) {
        slices.set(runner.subject, await this.#slice(runner, column, this.#comparison.sliceMs ?? SLICE_MS))
      }
      turns.push(slices)
    }
    return turns
  }

  async #slice(runner: Runner, column: RateColumn, lengthMs: number): Promise<Slice> {
    if (!column.isServed) return { rate: await this.#runLoops(runner, column, lengthMs) }
    const handle = (worker: number) => {
      const n = runner.made[worker] ?? 0
      runner.made[worker] = n + 1
      return runner.call(worker, n)
    }
    return serveSlice(handle, column.inFlight, lengthMs)
  }

  /** Returns calls per second. The slice lasts until its last call has returned. */
  async #runLoops({ call, made }: Runner, { inFlight, callsPerReading = 1 }: RateColumn, lengthMs: number) {
    await setImmediate() // Timers and sockets are served even if no call waits for I/O.
    const startMs = this.#nowMs()
    let calls = 0
    const work = async (worker: number) => {
      let n = made[worker] ?? 0
      do {
        for (let i = 0; i < callsPerReading; i++) await call(worker, n++)
        calls += callsPerReading
      } while (this.#nowMs() - startMs < lengthMs)
      made[worker] = n
    }
    const outcomes = await Promise.allSettled(Array.from({ length: inFlight }, (_, worker) => work(worker)))
    for (const outcome of outcomes) if (outcome.status === 'rejected') throw outcome.reason
    return (1_000 * calls) / (this.#nowMs() - startMs)
  }

  #addedMs(column: RateColumn, rounds: readonly Turn[][]): Figure[] {
    const { addedTo } = this.#comparison
    if (addedTo === undefined) return []
    const callMs = (turn: Turn, subject: RateSubject) => (1_000 * column.inFlight) / Number(turn.get(subject)?.rate)
    const others = this.#runners.filter(({ subject }) => subject !== addedTo && runsIn(column, subject))
    return others.map(({ subject }) => {
      const added = rounds.map((turns) => turns.map((turn) => callMs(turn, subject) - callMs(turn, addedTo)))
      return { table: 'added ms', row: subject.name, column: column.title, unit: '', ...spreadOfRounds(added) }
    })
  }

  #figures(column: RateColumn, rounds: readonly Turn[][]): Figure[] {
    const { baseline } = this.#comparison
    const subjects = this.#runners.map(({ subject }) => subject).filter((subject) => runsIn(column, subject))
    const rates = subjects.map((subject): Figure => {
      const isBaseline = subject === baseline
      const inTurn = (turn: Turn) =>
        Number(turn.get(subject)?.rate) / (isBaseline ? 1 : Number(turn.get(baseline)?.rate))
      const spread = spreadOfRounds(rounds.map((turns) => turns.map(inTurn)))
      return {
        row: subject.name,
        column: column.title,
        unit: isBaseline ? '/s' : '×',
        ...spread,
        ...compared(subject.against, 'higher'),
      }
    })
    if (!column.isServed) return rates
    const latencies = subjects.map((subject): Figure => {
      const spread = spreadOfRounds(rounds.map((turns) => turns.map((turn) => Number(turn.get(subject)?.p99Ms))))
      return { row: subject.name, column: 'p99, ms', unit: '', ...spread, ...compared(subject.against, 'lower') }
    })
    return [...rates, ...latencies]
  }
}

const runsIn = (column: RateColumn, subject: RateSubject) => column.inFlight === 1 || !subject.oneAtATime
