// Measures calls per second on a machine whose speed varies. The subjects stay open together and take turns in short
// time slices, so that a change in speed affects them equally. Each rate is divided by the baseline's rate in the same
// turn, and the reported figure is the median of those ratios.
import { setImmediate } from 'node:timers/promises'
import {
  type Call,
  type Comparison,
  type Defer,
  P99,
  type Pace,
  type RateColumn,
  type RateSubject,
  type Rates,
  type Slice,
} from './benchmark.js'
import { withCleanups } from './cleanups.js'
import { orderOf } from './order.js'
import { comparisonFields, type Figure, type Measured } from './result.js'
import { spread, spreadOfRounds } from './statistics.js'
import { countingCalls, WebServer } from './web-server.js'

const SLICE_MS = 40
/** How many uncounted turns decide between a subject's plain and auto-pipelined client. */
const TRYOUT_TURNS = 6

/** An open subject. */
interface Runner {
  readonly subject: RateSubject
  readonly call: Call
  /** The number of calls that each worker has made. */
  readonly callCounts: number[]
  /** The same subject on an auto-pipelined client. */
  readonly pipelined?: Runner | undefined
}

/** The slice of each subject in one turn. */
type Turn = ReadonlyMap<RateSubject, Slice>

export async function runSlices(benchmark: Rates, pace: Pace, nowMs = () => performance.now()): Promise<Measured> {
  const figures: Figure[] = []
  const notes = benchmark.note === undefined ? [] : [await benchmark.note()]
  for (const comparison of benchmark.comparisons) {
    const measured = await withCleanups((defer) => new ComparisonRun(comparison, pace, nowMs).measure(defer))
    const { title } = comparison
    figures.push(...measured.figures.map((figure) => (title === undefined ? figure : { table: title, ...figure })))
    notes.push(...measured.notes.map((note) => (title === undefined ? note : `${title}. ${note}`)))
  }
  return { rounds: pace.rounds, figures, notes }
}

class ComparisonRun {
  readonly #comparison: Comparison
  readonly #pace: Pace
  readonly #nowMs: () => number
  readonly #runners: Runner[] = []
  #webServer: WebServer | undefined

  constructor(comparison: Comparison, pace: Pace, nowMs: () => number) {
    this.#comparison = comparison
    this.#pace = pace
    this.#nowMs = nowMs
  }

  async measure(defer: Defer): Promise<Measured> {
    const { rounds, onProgress } = this.#pace
    onProgress?.('warm-up')
    const servedColumn = this.#comparison.columns.find(({ isServed }) => isServed)
    this.#webServer = servedColumn && (await WebServer.start(servedColumn.inFlight, defer))
    const failedPeers = await this.#openSubjects(defer)

    // Warm up with a full round, because shared code such as a database client is only JIT-compiled for all subjects
    // once they take turns.
    const columns = []
    for (const column of this.#comparison.columns) {
      const runners = this.#runners.filter(({ subject }) => runsIn(column, subject))
      await this.#runRound(column, runners)
      columns.push({ column, runners: await this.#chooseClients(column, runners), turns: [] as Turn[][] })
    }

    // The columns alternate, so that the rounds of each are spread over the whole run.
    for (let round = 1; round <= rounds; round++) {
      onProgress?.(`round ${round} of ${rounds}`)
      for (const { column, runners, turns } of columns) turns.push(await this.#runRound(column, runners))
    }
    await this.#webServer?.drain()

    return {
      rounds,
      figures: columns.flatMap(({ column, runners, turns }) => [
        ...this.#rateFigures(column, runners, turns),
        ...this.#addedMsFigures(column, turns),
      ]),
      notes: failedPeers.length === 0 ? [] : [`Left out, since calls fail here: ${failedPeers.join(', ')}.`],
    }
  }

  /** Opens the subjects and tries each for one slice. Returns the names of the peers that failed. */
  async #openSubjects(defer: Defer): Promise<string[]> {
    const { baseline, subjects } = this.#comparison
    const { withPeers, onProgress } = this.#pace
    const failedPeers: string[] = []
    for (const subject of [baseline, ...subjects].filter(({ isPeer }) => withPeers || !isPeer)) {
      try {
        const runner = await this.#tryCall(subject, await subject.open(defer))
        const pipelinedCall = await subject.openPipelined?.(defer)
        const pipelined =
          pipelinedCall &&
          (await this.#tryCall(subject, pipelinedCall).catch((error) => {
            onProgress?.(`${subject.name} fails with auto-pipelining: ${String(error)}`)
            return undefined
          }))
        this.#runners.push({ ...runner, pipelined })
      } catch (error) {
        if (!subject.isPeer) throw error
        onProgress?.(`${subject.name} is left out: ${String(error)}`)
        failedPeers.push(subject.name)
      }
    }
    return failedPeers
  }

  async #tryCall(subject: RateSubject, call: Call): Promise<Runner> {
    const runner = { subject, call, callCounts: [] }
    for (const column of this.#comparison.columns)
      if (runsIn(column, subject)) await this.#runSlice(runner, column, SLICE_MS)
    await this.#webServer?.drain() // A late failure must not count against the next subject.
    return runner
  }

  /** Replaces each runner with its auto-pipelined one, if that is faster in this column. */
  async #chooseClients(column: RateColumn, runners: readonly Runner[]): Promise<Runner[]> {
    const chosen: Runner[] = []
    for (const runner of runners) {
      const { pipelined } = runner
      chosen.push(pipelined !== undefined && (await this.#isFaster(column, pipelined, runner)) ? pipelined : runner)
    }
    return chosen
  }

  async #isFaster(column: RateColumn, challenger: Runner, other: Runner): Promise<boolean> {
    await this.#runSlice(challenger, column) // Only the other has run in the warm-up round.
    const ratios: number[] = []
    while (ratios.length < TRYOUT_TURNS) {
      const rates = new Map<Runner, number>()
      for (const runner of orderOf([challenger, other], ratios.length))
        rates.set(runner, (await this.#runSlice(runner, column)).rate)
      ratios.push(Number(rates.get(challenger)) / Number(rates.get(other)))
    }
    return spread(ratios).median > 1
  }

  async #runRound(column: RateColumn, runners: readonly Runner[]): Promise<Turn[]> {
    const endAtMs = this.#nowMs() + 1_000 * this.#pace.seconds * runners.length
    const turns: Turn[] = []
    // The order reverses on each turn, so stop after an even number to use both orders equally often.
    while (this.#nowMs() < endAtMs || turns.length % 2 === 1) {
      const slices = new Map<RateSubject, Slice>()
      for (const runner of orderOf(runners, turns.length)) {
        slices.set(runner.subject, await this.#runSlice(runner, column))
      }
      turns.push(slices)
    }
    return turns
  }

  async #runSlice(runner: Runner, column: RateColumn, lengthMs = this.#comparison.sliceMs ?? SLICE_MS): Promise<Slice> {
    if (this.#webServer === undefined) return { rate: await this.#runLoops(runner, column, lengthMs) }
    return this.#webServer.runSlice(countingCalls(runner.call, runner.callCounts), lengthMs)
  }

  /** Returns calls per second. The slice lasts until its last call has returned. */
  async #runLoops({ call, callCounts }: Runner, { inFlight, callsPerReading = 1 }: RateColumn, lengthMs: number) {
    await setImmediate() // Lets timers and sockets run, even if no call ever waits for I/O.

    const startedAtMs = this.#nowMs()
    let calls = 0
    const runWorker = async (worker: number) => {
      let n = callCounts[worker] ?? 0
      do {
        for (let i = 0; i < callsPerReading; i++) await call(worker, n++)
        calls += callsPerReading
      } while (this.#nowMs() - startedAtMs < lengthMs)
      callCounts[worker] = n
    }

    const outcomes = await Promise.allSettled(Array.from({ length: inFlight }, (_, worker) => runWorker(worker)))
    for (const outcome of outcomes) if (outcome.status === 'rejected') throw outcome.reason
    return (1_000 * calls) / (this.#nowMs() - startedAtMs)
  }

  /** Returns how many ms longer each subject's call takes than a call of `addedTo`. */
  #addedMsFigures(column: RateColumn, rounds: readonly Turn[][]): Figure[] {
    const { addedTo } = this.#comparison
    if (addedTo === undefined) return []
    const callMs = (turn: Turn, subject: RateSubject) => (1_000 * column.inFlight) / Number(turn.get(subject)?.rate)
    const others = this.#runners.filter(({ subject }) => subject !== addedTo && runsIn(column, subject))
    return others.map(({ subject }) => {
      const added = rounds.map((turns) => turns.map((turn) => callMs(turn, subject) - callMs(turn, addedTo)))
      return { table: 'added ms', row: subject.name, column: column.title, unit: '', ...spreadOfRounds(added) }
    })
  }

  /** Returns the baseline's rate, the other subjects' ratios to it, and any p99 latencies. */
  #rateFigures(column: RateColumn, runners: readonly Runner[], rounds: readonly Turn[][]): Figure[] {
    const { baseline } = this.#comparison

    const rates = runners.map((runner): Figure => {
      const { subject } = runner
      const isBaseline = subject === baseline
      const valueInTurn = (turn: Turn) =>
        Number(turn.get(subject)?.rate) / (isBaseline ? 1 : Number(turn.get(baseline)?.rate))
      const range = spreadOfRounds(rounds.map((turns) => turns.map(valueInTurn)))
      return {
        row: subject.name,
        column: column.title,
        unit: isBaseline ? '/s' : '×',
        ...range,
        ...comparisonFields(subject.against, 'higher'),
        ...(this.#runners.some(({ pipelined }) => pipelined === runner) && { isPipelined: true }),
      }
    })
    if (!column.isServed) return rates

    const latencies = runners.map(({ subject }): Figure => {
      const range = spreadOfRounds(rounds.map((turns) => turns.map((turn) => Number(turn.get(subject)?.p99Ms))))
      return {
        row: subject.name,
        column: P99,
        unit: '',
        ...range,
        ...comparisonFields(subject.against, 'lower'),
      }
    })
    return [...rates, ...latencies]
  }
}

const runsIn = (column: RateColumn, subject: RateSubject) => column.inFlight === 1 || !subject.oneAtATime
