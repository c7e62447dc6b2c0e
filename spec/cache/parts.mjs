// The processes, faults and checks that several models share. A step gets the shared state, the local variables of its
// process, and the `StepControl` of explore.ts. A `variant` selects a variation of a model, usually to turn a rule off
// for a control. Values are represented by their version numbers, and each commit increments `state.db`.

/** A scenario in which no interleaving may violate a guarantee. */
export const holds = (title, model) => ({ title, model, violations: [] })
/** A scenario in which the checker must find exactly these kinds of violation. */
export const fails = (title, violations, model) => ({ title, model, violations })
/** Marks a scenario that runs only in a soak. */
export const slow = (scenario) => ({ ...scenario, slow: true })

/** Repeats steps. */
export const repeatSteps = (count, steps) => Array.from({ length: count }, () => steps).flat()

export const hasUnfinishedProcess = (state) => state.processes.some(({ done }) => !done)

/** The usual `checkEnd`: describes the cached entry if it differs from the database. */
export const checkStaleEntry = (state) =>
  state.entry && state.entry.version !== state.db
    ? `cache serves v${state.entry.version}, database has v${state.db}`
    : null

/**
 * `db` is the version in the database. Redis has `entry`, the cached value, and `pending`, with the ticket that allows
 * one load to store its value and the markers of writes in progress.
 */
export const initialState =
  (overrides = {}) =>
  () => ({ db: 1, entry: null, pending: null, lastToken: 0, ...overrides })

export const evictValue = {
  name: 'Redis evicts the value',
  times: 2,
  act: (state) => {
    if (!state.entry) return false
    state.entry = null
  },
}

export const evictState = {
  name: 'Redis loses ticket and markers',
  times: 2,
  act: (state) => {
    if (!state.pending) return false
    state.pending = null
  },
}

/** Reads the entry. On a miss it asks for a ticket, loads, and stores the value if the ticket is still valid. */
export const reader = (name, variant = {}) => ({
  name,
  steps: [
    (state, _local, step) => {
      step.beginRead()
      const hit = variant.usable && !variant.usable(state) ? null : state.entry
      step.log(hit ? 'GET: hit' : 'GET: miss')
      if (hit) step.endRead(hit.version, variant.strong)
    },
    (state, local, step) => {
      // One script reads the entry again and issues the ticket.
      if (state.entry && !(variant.usable && !variant.usable(state))) {
        step.log('hit')
        return step.endRead(state.entry.version, variant.strong)
      }
      if (state.pending?.ticket || state.pending?.markers?.length)
        step.log('others load or write: loads for itself, uncached')
      else {
        local.token = ++state.lastToken
        state.pending = { ...state.pending, ticket: local.token }
        delete state.pending.gone
        step.log(`may load #${local.token}`)
      }
    },
    (state, local, step) => {
      local.loaded = state.db
      step.log(`database: v${local.loaded}`)
    },
    (state, local, step) => {
      const accepted =
        variant.naive || (local.token && state.pending?.ticket === local.token && !state.pending.markers?.length)
      if (accepted) {
        state.entry = { version: local.loaded }
        state.pending = null
      }
      step.log(accepted ? `stores v${local.loaded}` : 'not stored')
      if (!variant.strong) step.endRead(local.loaded)
    },
    (_state, local, step) => step.endRead(local.loaded, variant.strong),
  ],
})

/** Commits, then invalidates. */
export const writer = (name, variant = {}) => ({
  name,
  canCrash: variant.canCrash,
  steps: [
    (state, local, step) => {
      local.written = ++state.db
      step.log(`commits v${local.written}`)
    },
    (state, _local, step) => {
      if (variant.flagOnly) state.pending = { gone: true }
      else {
        state.entry = null
        state.pending = null
      }
      step.log('invalidate')
    },
    (_state, local, step) => step.endWrite(local.written),
  ],
})

// Stale-while-revalidate: a process may load while the value is still there.
export const refresher = (variant = {}) => ({
  name: 'REFRESH',
  steps: [
    (state, local, step) => {
      if (!state.entry || state.pending) return step.stop()
      local.token = ++state.lastToken
      state.pending = { ticket: local.token }
      step.log(`ttl is over, may load #${local.token}`)
    },
    (state, local, step) => {
      local.row = { version: state.db, rowVersion: state.rowVersion, epoch: state.epoch }
      step.log(`database: v${state.db}`)
    },
    (state, local, step) => {
      const accepted = variant.unchecked || state.pending?.ticket === local.token
      if (accepted) {
        state.entry = local.row
        state.pending = null
      }
      step.log(accepted ? `stores v${local.row.version}` : 'refused')
      step.stop()
    },
  ],
})

// Callers in one process share a load, called a flight. LEADER runs it, and J1 and J2 may join it.
export const sharedLoad = (variant) => [
  {
    name: 'LEADER',
    steps: [
      (state, local, step) => {
        step.beginRead()
        if (state.entry) {
          step.log('hit')
          return step.endRead(state.entry.version, variant.strong)
        }
        if (state.pending) return step.stop()
        local.token = ++state.lastToken
        state.pending = { ticket: local.token }
        state.flight = 'open'
        step.log('may load, flight open')
      },
      (state, local, step) => {
        local.loaded = state.db
        step.log(`database: v${local.loaded}`)
      },
      (state, _local, step) => {
        state.flight = 'closed'
        step.log('flight closed')
      },
      (state, local, step) => {
        const accepted = state.pending?.ticket === local.token
        if (accepted) {
          state.entry = { version: local.loaded }
          state.pending = null
        }
        state.flight = { version: local.loaded, accepted }
        step.log(accepted ? 'stores' : 'refused')
        step.endRead(local.loaded, variant.strong)
      },
    ],
  },
  ...['J1', 'J2'].map((name) => ({
    name,
    steps: [
      (state, _local, step) => {
        step.beginRead()
        if (state.flight === 'open') step.log('joins the flight')
        else {
          step.log('no flight')
          step.stop()
        }
      },
      (state, _local, step) => {
        if (!state.flight?.version) return false
        if (state.flight.accepted || variant.takeAll) {
          step.log('takes the result')
          step.endRead(state.flight.version, variant.strong)
        } else {
          step.log('refused: loads again')
          step.endRead(state.db, variant.strong)
        }
      },
    ],
  })),
]

/** Compares counters. Each is [series, number]: a counter that Redis has lost starts a new series. */
export const isSameCount = (a, b) => !!a && !!b && a[0] === b[0] && a[1] === b[1]

/** How long a process trusts a response from Redis. Time passes only through the `tick` fault. */
export const TRUST_TICKS = 2

export const tick = (count) => ({
  name: 'time passes',
  times: count,
  act: (state) => {
    state.now++
  },
})

/** The initial state, with version 1 already cached. */
export const warmState = (overrides = {}) => initialState({ entry: { version: 1 }, ...overrides })
