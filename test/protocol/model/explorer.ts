// Explores every interleaving of a small model, breadth first, so that each counterexample is a shortest one. States
// are compared by their full serialization, so no hash collision can hide one.

export interface Model<State> {
  readonly start: State
  /** A string that two states share only if they are equal. */
  key(state: State): string
  /** Calls `addStep` for each possible next state. If a step violates a rule, `broken` must be called first. */
  next(state: State, addStep: (action: string, next: State) => void, broken: (rule: string, why: string) => void): void
  /** Calls `broken` for each rule that the state violates. */
  check(state: State, broken: (rule: string, why: string) => void): void
}

export interface ExplorationResult {
  readonly states: number
  readonly steps: number
  /** How many steps the farthest state is away from the start. */
  readonly depth: number
  /** Each rule that can be violated, with a shortest sequence of actions that violates it. */
  readonly broken: ReadonlyMap<string, { readonly why: string; readonly trace: readonly string[] }>
}

interface Node<State> {
  /** Cleared after the node has been expanded, to save memory. */
  state: State | undefined
  readonly parent: Node<State> | undefined
  readonly action: string
  readonly depth: number
}

/** Explores every reachable state, or stops at the first violation of a rule in `until`. Throws above `statesMax`. */
export function explore<State>(
  model: Model<State>,
  { statesMax = 2_000_000, until = [] as readonly string[] } = {},
): ExplorationResult {
  const seenKeys = new Set<string>()
  const queue: Node<State>[] = []
  const broken = new Map<string, { why: string; trace: string[] }>()
  let steps = 0
  let depth = 0

  const report = (node: Node<State>, rule: string, why: string, lastAction?: string) => {
    if (!broken.has(rule))
      broken.set(rule, { why, trace: [...traceTo(node), ...(lastAction === undefined ? [] : [lastAction])] })
  }

  const visit = (state: State, parent: Node<State> | undefined, action: string) => {
    const key = model.key(state)
    if (seenKeys.has(key)) return
    seenKeys.add(key)
    if (seenKeys.size > statesMax) throw new Error(`more than ${statesMax} states`)

    const node = { state, parent, action, depth: parent === undefined ? 0 : parent.depth + 1 }
    depth = Math.max(depth, node.depth)
    model.check(state, (rule, why) => report(node, rule, why))
    queue.push(node)
  }

  visit(model.start, undefined, '')
  for (let node = queue[0], i = 0; node !== undefined; node = queue[++i]) {
    const current = node
    const { state } = current
    if (state === undefined) throw new Error('explored twice')
    current.state = undefined

    // A violation is reported before its step, so it waits here until the step's action is known.
    let pendingViolations: [string, string][] = []
    model.next(
      state,
      (action, next) => {
        steps++
        for (const [rule, why] of pendingViolations) report(current, rule, why, action)
        pendingViolations = []
        visit(next, current, action)
      },
      (rule, why) => pendingViolations.push([rule, why]),
    )
    if (until.some((rule) => broken.has(rule))) break
  }

  return { states: seenKeys.size, steps, depth, broken }
}

function traceTo<State>(node: Node<State>): string[] {
  const trace: string[] = []
  for (let ancestor: Node<State> | undefined = node; ancestor?.parent !== undefined; ancestor = ancestor.parent)
    trace.push(ancestor.action)
  return trace.reverse()
}
