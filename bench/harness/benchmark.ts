// What a benchmark is: the default export of a module in bench/benchmarks. A benchmark says what is measured, and the
// harness owns order, statistics and output.

/** Registers a cleanup. Cleanups run in reverse order, also after a failure. */
export type Defer = (cleanup: () => unknown) => void

/** The direction in which a figure improves. */
export type Better = 'higher' | 'lower'

/** One row of a table. */
export interface Subject {
  readonly name: string
  /** A library from bench/peers. It runs with `--peers` only. */
  readonly isPeer?: boolean
  /** Holdfast's row. The table marks the winner between this subject and that row. */
  readonly against?: string
}

/** The name of Holdfast's row, and the fields of a peer that is compared with it. */
export const HOLDFAST = 'Holdfast'
export const PEER = { isPeer: true, against: HOLDFAST } as const

interface Common {
  /** One line: what is measured. */
  readonly title: string
  /** For how long each subject is measured in one round. */
  readonly seconds: number
  /** Default 5. */
  readonly rounds?: number
}

/** One operation. `worker` is below the number in flight, and `n` counts that worker's calls. */
export type Call = (worker: number, n: number) => unknown

export interface RateSubject extends Subject {
  /** Leaves the subject out of columns with several calls in flight. */
  readonly oneAtATime?: boolean
  open(defer: Defer): Promise<Call> | Call
}

export interface RateColumn {
  readonly title: string
  readonly inFlight: number
  /** Calls between two readings of the clock, for calls that cost about as much as a reading. Default 1. */
  readonly callsPerReading?: number
  /** The calls are made by the requests to a web server, instead of by loops. Adds a column with the p99 latency. */
  readonly isServed?: boolean
}

export const ONE: RateColumn = { title: '1 in flight', inFlight: 1 }
export const MANY: RateColumn = { title: '64 in flight', inFlight: 64 }
export const REQUESTS: RateColumn = { title: '64 connections', inFlight: 64, isServed: true }

/** What one subject has achieved in its turn. */
export interface Slice {
  /** Calls per second. */
  readonly rate: number
  /** Measured only behind a web server. */
  readonly p99Ms?: number
}

/** Subjects that are open together, and take turns. */
export interface Comparison {
  /** Gives the comparison its own table. */
  readonly title?: string
  readonly columns: readonly RateColumn[]
  readonly baseline: RateSubject
  readonly subjects: readonly RateSubject[]
  /** One of the subjects. A second table gives the ms that each other row adds to a call of this subject. */
  readonly addedTo?: RateSubject
  /** Default 40. A median hides a cost that most slices lack, so a subject with rare pauses needs longer slices. */
  readonly sliceMs?: number
}

/** A benchmark of calls per second, as ratios to a baseline. */
export interface Rates extends Common {
  readonly comparisons: readonly Comparison[]
  /** A measured fact about the setup, printed under the table. */
  note?(): Promise<string>
}

/** The numbers of one sample, by the titles of their columns. */
export type Sample = Readonly<Record<string, number>>

export interface SampledSubject extends Subject {
  /** Gives the subjects with this title their own table. */
  readonly table?: string
  run(seconds: number, defer: Defer): Promise<Sample>
}

/** A subject that counts what it does at rest. Such subjects start one at a time, and then rest together. */
export interface RestingSubject extends Omit<SampledSubject, 'run'> {
  start(defer: Defer): Promise<(seconds: number) => Promise<Sample>>
}

/** A benchmark that cannot be sliced. Each sample has the machine to itself. */
export interface Samples extends Common {
  readonly subjects: readonly (SampledSubject | RestingSubject)[]
  /** The direction of each column in which subjects are compared with Holdfast. */
  readonly better?: Readonly<Record<string, Better>>
  /** Takes one sample without a warm-up, for long samples that mostly count. */
  readonly isSingle?: boolean
}

export type Benchmark = Rates | Samples

/** The range of five independent rounds contains the true median in 15 of 16 cases. */
export const ROUNDS_MIN = 5
/**
 * The rounds of the README's figures. The full range widens with each round, so from this count on a range is the
 * middle half of the rounds. With 21 independent rounds, that contains the true median in 97 of 100 cases.
 */
export const ROUNDS_MANY = 21

/** How one run is made. */
export interface Pace {
  readonly rounds: number
  readonly seconds: number
  readonly withPeers: boolean
  onProgress?(text: string): void
}
