// All callers of all processes share one load, and none of them gets a value that is too old for it.
import {
  evictState,
  evictValue,
  fails,
  holds,
  initial,
  oldEntry,
  reader,
  sharedLoad,
  times,
  unfinished,
  writer,
} from '../parts.mjs'

/** Each reader is another process. A waiter polls; a new loader without a value means that a load was refused. */
const poller = (name, variant = {}) => ({
  name,
  canCrash: variant.canCrash,
  steps: [
    (_state, _own, step) => {
      step.beginRead()
      step.say('starts')
    },
    (state, own, step) => {
      if (state.entry) {
        step.say('hit')
        return step.endRead(state.entry.version)
      }
      if (variant.noTicket || !state.pending) {
        own.token = ++state.lastToken
        state.pending = { ticket: own.token }
        step.say(`miss, may load #${own.token}`)
        return
      }
      if (own.seenTicket === state.pending.ticket) return false
      own.refused = own.seenTicket ? (own.refused ?? 0) + 1 : 0
      own.seenTicket = state.pending.ticket
      if (variant.waitForEver && own.refused > 2) {
        step.say('waits for a fourth loader')
        return step.endRead(0)
      }
      if (!variant.waitForEver && own.refused >= 2) {
        step.say('two loads were refused: loads for itself')
        return
      }
      step.say(`#${own.seenTicket} loads, waits`)
      step.goto(1)
    },
    (state, own, step) => {
      own.loaded = state.db
      state.loads++
      step.say(`database: v${own.loaded}`)
    },
    (state, own, step) => {
      const accepted = own.token && state.pending?.ticket === own.token
      if (accepted) {
        state.entry = { version: own.loaded }
        state.pending = null
      }
      step.say(accepted ? 'stores' : 'not stored')
      step.endRead(own.loaded)
    },
  ],
})

const oneLoad = (state) =>
  unfinished(state) ? 'a process waits for ever' : state.loads !== 1 ? `${state.loads} loads` : null

const busyKey = {
  name: 'OTHERS',
  steps: times(4, [
    (state, _own, step) => {
      if (state.pending) return false
      state.entry = null
      state.pending = { ticket: ++state.lastToken }
      step.say(`another process may load #${state.lastToken}`)
    },
    (state, _own, step) => {
      state.pending = null
      step.say('a write revokes it')
    },
  ]),
}

// After two refusals: the waiters of one process share one more load, whose result is not checked.
const lastLoad = (variant) => ({
  init: initial({ flight: 'waiting' }),
  processes: [
    {
      name: 'LOADER',
      steps: [
        (_state, _own, step) => {
          step.beginRead()
          step.say('has waited twice')
        },
        (state, own, step) => {
          if (!variant.open) state.flight = 'begun'
          own.loaded = state.db
          step.say(`database: v${own.loaded}`)
        },
        (state, own, step) => {
          state.flight = { version: own.loaded }
          step.say('shares it')
          step.endRead(own.loaded)
        },
      ],
    },
    ...['J1', 'J2'].map((name) => ({
      name,
      steps: [
        (state, _own, step) => {
          step.beginRead()
          if (state.flight !== 'waiting') return step.stop()
          step.say('waits, too')
        },
        (state, _own, step) => {
          if (!state.flight.version) return false
          step.say('takes the result')
          step.endRead(state.flight.version)
        },
      ],
    })),
    writer('W1'),
    writer('W2'),
  ],
})

// Each read has a number, and the outcome says which reads began before the load and before the fill.
const numberedFlight = (variant) => ({
  init: initial({ reads: 0 }),
  faults: [evictState],
  processes: [
    {
      name: 'LOADER',
      steps: [
        (state, own, step) => {
          own.token = ++state.lastToken
          state.pending = { ticket: own.token }
          own.loadedAfter = state.reads
          step.say('gets a ticket, sends the query')
        },
        (state, own, step) => {
          own.loaded = state.db
          step.say('the database answers')
        },
        (state, own, step) => {
          own.confirmedAfter = state.reads
          step.say('sends the fill')
        },
        (state, own, step) => {
          own.accepted = state.pending?.ticket === own.token
          step.say(own.accepted ? 'stored' : 'refused')
        },
        (state, own, step) => {
          const confirmedAfter = variant.countAtReply ? state.reads : own.confirmedAfter
          state.flight = { version: own.loaded, lastRead: own.accepted ? confirmedAfter : own.loadedAfter }
          step.stop()
        },
      ],
    },
    ...['J1', 'J2'].map((name) => ({
      name,
      steps: [
        (state, own, step) => {
          step.beginRead()
          own.number = ++state.reads
          step.say('joins the flight')
        },
        (state, own, step) => {
          if (!state.flight) return false
          step.endRead(own.number <= state.flight.lastRead ? state.flight.version : state.db)
        },
      ],
    })),
    writer('W'),
  ],
})

export default [
  holds('waiting and polling, eviction, 2 writers', {
    init: initial({ loads: 0 }),
    processes: [poller('P1'), poller('P2'), writer('W1'), writer('W2')],
    faults: [evictValue, evictState],
    checkEnd: oldEntry,
  }),
  holds('4 processes, cold key, no faults: one load', {
    init: initial({ loads: 0 }),
    processes: ['P1', 'P2', 'P3', 'P4'].map((name) => poller(name)),
    checkEnd: oneLoad,
  }),
  fails('control: no ticket', ['end'], {
    init: initial({ loads: 0 }),
    processes: ['P1', 'P2', 'P3'].map((name) => poller(name, { noTicket: true })),
    checkEnd: oneLoad,
  }),
  holds('a key written all the time: a waiter gets its value', {
    init: initial({ loads: 0 }),
    processes: [poller('P'), busyKey],
    checkEnd: (state) => (!state.processes[0].done ? 'waits for ever' : null),
  }),
  fails('control: waiters do not count new loaders', ['read'], {
    init: initial({ loads: 0 }),
    processes: [poller('P', { waitForEver: true }), busyKey],
  }),
  holds('callers of one process share accepted loads', {
    init: initial(),
    processes: [...sharedLoad({}), reader('R'), writer('W')],
    faults: [evictValue, evictState],
    checkEnd: oldEntry,
  }),
  fails('control: callers share refused loads, too', ['read'], {
    init: initial(),
    processes: [...sharedLoad({ takeAll: true }), writer('W')],
    faults: [evictState],
    checkEnd: oldEntry,
  }),
  holds('after two refusals, the callers that wait share a load that begins then', lastLoad({})),
  fails('control: later callers join an uncached load', ['read'], lastLoad({ open: true })),
  holds('a read uses a flight if it began before the load, or before an accepted fill was sent', numberedFlight({})),
  fails(
    'control: it is enough to begin before the answer to the fill',
    ['read'],
    numberedFlight({ countAtReply: true }),
  ),
]
