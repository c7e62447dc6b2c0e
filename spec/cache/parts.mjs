// The processes, faults and checks that several models share. A step gets the shared state, the variables of its own
// process, and the controls of explore.ts. A `variant` turns a rule off for a control.

export const holds = (title, model) => ({ title, model, violations: [] })
export const fails = (title, violations, model) => ({ title, model, violations })
export const slow = (scenario) => ({ ...scenario, slow: true })

/** Repeats steps. */
export const times = (count, steps) => Array.from({ length: count }, () => steps).flat()

export const unfinished = (state) => state.processes.some(({ done }) => !done)

/** The usual check at the end. */
export const oldEntry = (state) =>
  state.entry && state.entry.version !== state.db
    ? `cache serves v${state.entry.version}, database has v${state.db}`
    : null

/** `db` is the version in the database. Redis has `entry`, and `pending` with the ticket and the write markers. */
export const initial =
  (variant = {}) =>
  () => ({ db: 1, entry: null, pending: null, lastToken: 0, ...variant })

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
    (state, _own, step) => {
      step.beginRead()
      const hit = variant.usable && !variant.usable(state) ? null : state.entry
      step.say(hit ? 'GET: hit' : 'GET: miss')
      if (hit) step.endRead(hit.version, variant.strong)
    },
    (state, own, step) => {
      // One script reads the entry again and gives the ticket.
      if (state.entry && !(variant.usable && !variant.usable(state))) {
        step.say('hit')
        return step.endRead(state.entry.version, variant.strong)
      }
      if (state.pending?.ticket || state.pending?.markers?.length)
        step.say('others load or write: loads for itself, uncached')
      else {
        own.token = ++state.lastToken
        state.pending = { ...state.pending, ticket: own.token }
        delete state.pending.gone
        step.say(`may load #${own.token}`)
      }
    },
    (state, own, step) => {
      own.loaded = state.db
      step.say(`database: v${own.loaded}`)
    },
    (state, own, step) => {
      const accepted =
        variant.naive || (own.token && state.pending?.ticket === own.token && !state.pending.markers?.length)
      if (accepted) {
        state.entry = { version: own.loaded }
        state.pending = null
      }
      step.say(accepted ? `stores v${own.loaded}` : 'not stored')
      if (!variant.strong) step.endRead(own.loaded)
    },
    (_state, own, step) => step.endRead(own.loaded, variant.strong),
  ],
})

/** Commits, then invalidates. */
export const writer = (name, variant = {}) => ({
  name,
  canCrash: variant.canCrash,
  steps: [
    (state, own, step) => {
      own.written = ++state.db
      step.say(`commits v${own.written}`)
    },
    (state, _own, step) => {
      if (variant.flagOnly) state.pending = { gone: true }
      else {
        state.entry = null
        state.pending = null
      }
      step.say('invalidate')
    },
    (_state, own, step) => step.endWrite(own.written),
  ],
})

// Stale-while-revalidate: a process may load while the value is still there.
export const refresher = (variant = {}) => ({
  name: 'REFRESH',
  steps: [
    (state, own, step) => {
      if (!state.entry || state.pending) return step.stop()
      own.token = ++state.lastToken
      state.pending = { ticket: own.token }
      step.say(`ttl is over, may load #${own.token}`)
    },
    (state, own, step) => {
      own.row = { version: state.db, rowVersion: state.rowVersion, epoch: state.epoch }
      step.say(`database: v${state.db}`)
    },
    (state, own, step) => {
      const accepted = variant.unchecked || state.pending?.ticket === own.token
      if (accepted) {
        state.entry = own.row
        state.pending = null
      }
      step.say(accepted ? `stores v${own.row.version}` : 'refused')
      step.stop()
    },
  ],
})

// Callers of one process share a load ("flight").
export const sharedLoad = (variant) => [
  {
    name: 'LEADER',
    steps: [
      (state, own, step) => {
        step.beginRead()
        if (state.entry) {
          step.say('hit')
          return step.endRead(state.entry.version, variant.strong)
        }
        if (state.pending) return step.stop()
        own.token = ++state.lastToken
        state.pending = { ticket: own.token }
        state.flight = 'open'
        step.say('may load, flight open')
      },
      (state, own, step) => {
        own.loaded = state.db
        step.say(`database: v${own.loaded}`)
      },
      (state, _own, step) => {
        state.flight = 'closed'
        step.say('flight closed')
      },
      (state, own, step) => {
        const accepted = state.pending?.ticket === own.token
        if (accepted) {
          state.entry = { version: own.loaded }
          state.pending = null
        }
        state.flight = { version: own.loaded, accepted }
        step.say(accepted ? 'stores' : 'refused')
        step.endRead(own.loaded, variant.strong)
      },
    ],
  },
  ...['J1', 'J2'].map((name) => ({
    name,
    steps: [
      (state, _own, step) => {
        step.beginRead()
        if (state.flight === 'open') step.say('joins the flight')
        else {
          step.say('no flight')
          step.stop()
        }
      },
      (state, _own, step) => {
        if (!state.flight?.version) return false
        if (state.flight.accepted || variant.takeAll) {
          step.say('takes the result')
          step.endRead(state.flight.version, variant.strong)
        } else {
          step.say('refused: loads again')
          step.endRead(state.db, variant.strong)
        }
      },
    ],
  })),
]

/** Compares counters. Each is [series, number]: a counter that Redis has lost starts a new series. */
export const isSameCount = (a, b) => !!a && !!b && a[0] === b[0] && a[1] === b[1]

/** How long a process trusts an answer of Redis. Time passes only by `tick`. */
export const TRUST_TICKS = 2

export const tick = (count) => ({
  name: 'time passes',
  times: count,
  act: (state) => {
    state.now++
  },
})

export const warm = (variant = {}) => initial({ entry: { version: 1 }, ...variant })
