// A small model checker, which finds races in a design by running every interleaving of some processes and faults.
// A process can pause between any two of its steps for any length of time, so every scenario includes frozen processes.

/**
 * 'read': a read returned a value older than a write that had returned before it began.
 * 'end': when no process can take another step, a stale value is still served, a write is lost, or processes wait
 * forever.
 */
export type Violation = 'read' | 'end'

type Variables = Record<string, unknown>

/**
 * The variables of one process. `next` is the index of its next step, and `required` is the oldest version that its
 * read may return.
 */
type ProcessState = Variables & { next: number; done?: true; required?: number }

/** `promised` is the oldest version that a read may return if it begins now. */
type State = Variables & { processes: ProcessState[]; faultsLeft: number[]; promised: number }

/** One atomic step of a process. It returns false if the process has to wait. */
type Step = (state: State, local: ProcessState, step: StepControl) => unknown

export interface Model {
  init(): Variables
  readonly processes: readonly { readonly name: string; readonly steps: readonly Step[]; readonly canCrash?: boolean }[]
  /** `act` returns false if the fault cannot happen in this state. */
  readonly faults?: readonly { readonly name: string; readonly times: number; act(state: State): unknown }[]
  /** Describes what is wrong in a state in which no process can move. */
  checkEnd?(state: State): string | null
}

/** The steps that led to a state, last first. */
type Trace = { readonly line: string; readonly previous: Trace } | undefined

/** Lets a step report its reads and writes to the checker, and choose the process's next step. */
class StepControl {
  readonly messages: string[] = []
  isStaleRead = false
  readonly #state: State
  readonly #local: ProcessState

  constructor(state: State, local: ProcessState) {
    this.#state = state
    this.#local = local
  }

  /** Describes the step for the trace. */
  log(text: string): void {
    this.messages.push(text)
  }

  beginRead(): void {
    this.#local.required = this.#state.promised
  }

  /** With `strong`, later reads must not return anything older than this one. */
  endRead(version: number, strong = false): void {
    this.log(`returns v${version}`)
    this.isStaleRead = version < (this.#local.required ?? 0)
    if (strong) this.promise(version)
    this.stop()
  }

  endWrite(version: number): void {
    this.log(`the write of v${version} returns`)
    this.promise(version)
    this.stop()
  }

  /** Requires all reads that begin later to return this version or a newer one. */
  promise(version: number): void {
    this.#state.promised = Math.max(this.#state.promised, version)
  }

  goto(step: number): void {
    this.#local.next = step
  }

  /** Ends the process. Its variables are dropped, so that states which differ only in them are explored once. */
  stop(): void {
    this.#state.processes[this.#state.processes.indexOf(this.#local)] = { next: -1, done: true }
  }
}

/** Returns one trace for each kind of violation. Ends early when it has found all of `expected`, if there are any. */
export function explore(model: Model, expected: readonly Violation[]): Map<Violation, string> {
  const { processes, faults = [] } = model
  const found = new Map<Violation, string>()
  const seen = new Set<string>()
  const unexplored: [string, Trace][] = []
  // States are stored as JSON, which serves both as the key in `seen` and as a way to make deep copies.
  const visit = (state: State, trace: Trace) => {
    const text = JSON.stringify(state)
    if (!seen.has(text)) unexplored.push([text, trace])
    seen.add(text)
  }
  const faultsLeft = faults.map(({ times }) => times)
  visit({ ...model.init(), processes: processes.map(() => ({ next: 0 })), faultsLeft, promised: 1 }, undefined)

  for (let next = unexplored.pop(); next !== undefined; next = unexplored.pop()) {
    const [text, previous] = next
    const current: State = JSON.parse(text)
    let canMove = false

    for (const [i, { name, steps, canCrash }] of processes.entries()) {
      const run = steps[(current.processes[i] as ProcessState).next]
      if (run === undefined) continue
      const state: State = JSON.parse(text)
      const local = state.processes[i] as ProcessState
      const hasBegun = local.next++ > 0
      const step = new StepControl(state, local)
      if (run(state, local, step) === false) continue
      canMove = true
      const trace = { line: `${name}: ${step.messages.join(', ')}`, previous }
      if (step.isStaleRead) found.set('read', formatTrace(trace))
      visit(state, trace)

      if (!canCrash || !hasBegun) continue
      const crashed = { ...current, processes: current.processes.with(i, { next: -1, done: true }) }
      visit(crashed, { line: `${name} crashes`, previous })
    }

    for (const [i, { name, act }] of faults.entries()) {
      const left = current.faultsLeft[i] as number
      if (left === 0) continue
      const state: State = JSON.parse(text)
      state.faultsLeft[i] = left - 1
      if (act(state) !== false) visit(state, { line: name, previous })
    }

    const problem = canMove ? null : model.checkEnd?.(current)
    if (problem) found.set('end', formatTrace({ line: problem, previous }))
    if (expected.length > 0 && expected.every((kind) => found.has(kind))) break
  }
  return found
}

const formatTrace = (trace: Trace): string =>
  trace === undefined ? '' : `${formatTrace(trace.previous)}${trace.line}\n`
