// A small model checker. It runs every interleaving of some processes and faults. A process can stop between any two of
// its steps for any time, so every scenario includes frozen processes.

/**
 * 'read': a read returned a value older than a write that had returned before it began.
 * 'end': when nothing moves any more, an old value is still served, a write is lost, or processes wait for ever.
 */
export type Violation = 'read' | 'end'

type Variables = Record<string, unknown>

/** The variables of one process. `required` is the oldest version that its read may return. */
type Own = Variables & { next: number; done?: true; required?: number }

/** `promised` is the version that all reads have to see from here on. */
type State = Variables & { processes: Own[]; faultsLeft: number[]; promised: number }

/** One atomic step of a process. It returns false if the process has to wait. */
type Step = (state: State, own: Own, step: StepControl) => unknown

export interface Model {
  init(): Variables
  readonly processes: readonly { readonly name: string; readonly steps: readonly Step[]; readonly canCrash?: boolean }[]
  /** `act` returns false if the fault cannot happen in this state. */
  readonly faults?: readonly { readonly name: string; readonly times: number; act(state: State): unknown }[]
  /** Describes what is wrong in a state in which no process can move. */
  checkEnd?(state: State): string | null
}

/** The steps that led to a state, last first. */
type Trace = { readonly line: string; readonly before: Trace } | undefined

class StepControl {
  readonly said: string[] = []
  isOldRead = false
  readonly #state: State
  readonly #own: Own

  constructor(state: State, own: Own) {
    this.#state = state
    this.#own = own
  }

  /** Describes the step for the trace. */
  say(text: string): void {
    this.said.push(text)
  }

  beginRead(): void {
    this.#own.required = this.#state.promised
  }

  /** With `strong`, later reads must not return anything older than this one. */
  endRead(version: number, strong = false): void {
    this.say(`returns v${version}`)
    this.isOldRead = version < (this.#own.required ?? 0)
    if (strong) this.promise(version)
    this.stop()
  }

  endWrite(version: number): void {
    this.say(`the write of v${version} returns`)
    this.promise(version)
    this.stop()
  }

  promise(version: number): void {
    this.#state.promised = Math.max(this.#state.promised, version)
  }

  goto(step: number): void {
    this.#own.next = step
  }

  /** Ends the process. Its variables are dropped, so that equal states look equal. */
  stop(): void {
    this.#state.processes[this.#state.processes.indexOf(this.#own)] = { next: -1, done: true }
  }
}

/** Returns one trace for each kind of violation. Ends early when it has found all of `expected`, if there are any. */
export function explore(model: Model, expected: readonly Violation[]): Map<Violation, string> {
  const { processes, faults = [] } = model
  const found = new Map<Violation, string>()
  const seen = new Set<string>()
  const open: [string, Trace][] = []
  const visit = (state: State, trace: Trace) => {
    const text = JSON.stringify(state)
    if (!seen.has(text)) open.push([text, trace])
    seen.add(text)
  }
  const faultsLeft = faults.map(({ times }) => times)
  visit({ ...model.init(), processes: processes.map(() => ({ next: 0 })), faultsLeft, promised: 1 }, undefined)

  for (let next = open.pop(); next !== undefined; next = open.pop()) {
    const [text, before] = next
    const current: State = JSON.parse(text)
    let canMove = false
    for (const [i, { name, steps, canCrash }] of processes.entries()) {
      const run = steps[(current.processes[i] as Own).next]
      if (run === undefined) continue
      const state: State = JSON.parse(text)
      const own = state.processes[i] as Own
      const hasBegun = own.next++ > 0
      const step = new StepControl(state, own)
      if (run(state, own, step) === false) continue
      canMove = true
      const trace = { line: `${name}: ${step.said.join(', ')}`, before }
      if (step.isOldRead) found.set('read', linesOf(trace))
      visit(state, trace)
      if (!canCrash || !hasBegun) continue
      const crashed = { ...current, processes: current.processes.with(i, { next: -1, done: true }) }
      visit(crashed, { line: `${name} crashes`, before })
    }
    for (const [i, { name, act }] of faults.entries()) {
      const left = current.faultsLeft[i] as number
      if (left === 0) continue
      const state: State = JSON.parse(text)
      state.faultsLeft[i] = left - 1
      if (act(state) !== false) visit(state, { line: name, before })
    }
    const problem = canMove ? null : model.checkEnd?.(current)
    if (problem) found.set('end', linesOf({ line: problem, before }))
    if (expected.length > 0 && expected.every((kind) => found.has(kind))) break
  }
  return found
}

const linesOf = (trace: Trace): string => (trace === undefined ? '' : `${linesOf(trace.before)}${trace.line}\n`)
