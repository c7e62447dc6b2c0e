// The types that describe a benchmark. Each module in bench/benchmarks declares what to measure in its default export,
// and the harness takes care of ordering, statistics and output.
//
// A benchmark compares subjects, such as Holdfast and another library, over several rounds. In a `Rates` benchmark, a
// round consists of turns, in which each subject runs for one short time slice. In a `Samples` benchmark, each subject
// runs once per round and reports its own numbers.

/** Registers a cleanup. Cleanups run in reverse order, also after a failure. */
export type Defer = (cleanup: () => unknown) => void

/** The direction in which a figure improves. */
export type Better = 'higher' | 'lower'

/** An implementation being measured, which gets one row in the table. */
export interface Subject {
  readonly name: string
  /** A library from bench/peers. It runs with `--peers` only. */
  readonly isPeer?: boolean
  /** The name of the Holdfast row to compare this subject with. The table marks the winner of the two. */
  readonly against?: string
}

/** The name of Holdfast's row, and the fields of a peer that is compared with it. */
export const HOLDFAST = 'Holdfast'
export const PEER = { isPeer: true, against: HOLDFAST } as const

interface Common {
  /** A one-line description of what is measured. */
  readonly title: string
  /** For how long each subject is measured in one round. */
  readonly seconds: number
  /** Default 5. */
  readonly rounds?: number
}

/** One operation. `worker` is the index of the concurrent caller, and `n` counts that worker's calls. */
export type Call = (worker: number, n: number) => unknown

export interface RateSubject extends Subject {
  /** Leaves the subject out of columns with several calls in flight. */
  readonly oneAtATime?: boolean
  open(defer: Defer): Promise<Call> | Call
  /** Opens it on an auto-pipelined client. Each column tries both clients, and then measures the faster one. */
  openPipelined?(defer: Defer): Promise<Call> | Call
}

export interface RateColumn {
  readonly title: string
  readonly inFlight: number
  /** How many calls to make between clock readings, for calls that cost about as much as a reading. Default 1. */
  readonly callsPerReading?: number
  /**
   * Makes each call from a web server's request handler instead of a loop, and adds a column for p99 latency. Such a
   * column must be the only one of its comparison.
   */
  readonly isServed?: boolean
}

export const ONE: RateColumn = { title: '1 in flight', inFlight: 1 }
export const MANY: RateColumn = { title: '64 in flight', inFlight: 64 }
export const REQUESTS: RateColumn = { title: '64 connections', inFlight: 64, isServed: true }

/** The title of the column that is added behind a web server. */
export const P99 = 'p99, ms'

/** The result of one subject's time slice. */
export interface Slice {
  /** Calls per second. */
  readonly rate: number
  /** Measured only behind a web server. */
  readonly p99Ms?: number
}

/** A group of subjects that stay open at the same time and take turns. */
export interface Comparison {
  /** Gives the comparison its own table. */
  readonly title?: string
  readonly columns: readonly RateColumn[]
  readonly baseline: RateSubject
  readonly subjects: readonly RateSubject[]
  /** One of the subjects. A second table shows how many ms longer a call takes in each other row than in this one. */
  readonly addedTo?: RateSubject
  /** Default 40. The median hides any cost that most slices miss, so a subject with rare pauses needs longer slices. */
  readonly sliceMs?: number
}

/** A benchmark of calls per second, as ratios to a baseline. */
export interface Rates extends Common {
  readonly comparisons: readonly Comparison[]
  /** A measured fact about the setup, printed under the table. */
  note?(): Promise<string>
}

/** The values of one sample, keyed by column title. */
export type Sample = Readonly<Record<string, number>>

export interface SampledSubject extends Subject {
  /** The title of a separate table, shared by all subjects that name it. */
  readonly table?: string
  run(seconds: number, defer: Defer): Promise<Sample>
}

/** A subject that measures its idle cost. These subjects start one at a time, and are then measured concurrently. */
export interface RestingSubject extends Omit<SampledSubject, 'run'> {
  /** Starts the subject, and returns the function that measures it while idle. */
  start(defer: Defer): Promise<(seconds: number) => Promise<Sample>>
}

/** A benchmark that cannot be split into time slices. Each sample has the machine to itself. */
export interface Samples extends Common {
  readonly subjects: readonly (SampledSubject | RestingSubject)[]
  /** The direction of each column in which subjects are compared with Holdfast. */
  readonly better?: Readonly<Record<string, Better>>
  /** Takes one sample without a warm-up. Use it for long samples that mostly report counts rather than timings. */
  readonly isSingle?: boolean
}

export type Benchmark = Rates | Samples

/** The range of five independent rounds contains the true median in 15 of 16 cases. */
export const ROUNDS_MIN = 5
/**
 * The number of rounds for the README's figures. The full range widens with each round, so from this count on, the
 * interquartile range is reported instead. With 21 independent rounds, it contains the true median in 97 of 100 cases.
 */
export const ROUNDS_MANY = 21

/** The settings of one run, from the command line or the benchmark's defaults. */
export interface Pace {
  readonly rounds: number
  readonly seconds: number
  readonly withPeers: boolean
  onProgress?(text: string): void
}
