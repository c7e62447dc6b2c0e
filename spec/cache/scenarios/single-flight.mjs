// All callers of all processes share one load, and none of them gets a value that is too old for it.
import {
  checkStaleEntry,
  evictState,
  evictValue,
  fails,
  hasUnfinishedProcess,
  holds,
  initialState,
  reader,
  repeatSteps,
  sharedLoad,
  writer,
} from '../parts.mjs'

/**
 * A reader in a separate process, which polls while another one loads. If it sees a new ticket but still no value,
 * the previous load was rejected.
 */
const poller = (name, variant = {}) => ({
  name,
  canCrash: variant.canCrash,
  steps: [
    (_state, _local, step) => {
      step.beginRead()
      step.log('starts')
    },
    (state, local, step) => {
      if (state.entry) {
        step.log('hit')
        return step.endRead(state.entry.version)
      }
      if (variant.noTicket || !state.pending) {
        local.token = ++state.lastToken
        state.pending = { ticket: local.token }
        step.log(`miss, may load #${local.token}`)
        return
      }
      if (local.seenTicket === state.pending.ticket) return false
      local.refused = local.seenTicket ? (local.refused ?? 0) + 1 : 0
      local.seenTicket = state.pending.ticket
      if (variant.waitForEver && local.refused > 2) {
        step.log('waits for a fourth loader')
        return step.endRead(0)
      }
      if (!variant.waitForEver && local.refused >= 2) {
        step.log('two loads were refused: loads for itself')
        return
      }
      step.log(`#${local.seenTicket} loads, waits`)
      step.goto(1)
    },
    (state, local, step) => {
      local.loaded = state.db
      state.loads++
      step.log(`database: v${local.loaded}`)
    },
    (state, local, step) => {
      const accepted = local.token && state.pending?.ticket === local.token
      if (accepted) {
        state.entry = { version: local.loaded }
        state.pending = null
      }
      step.log(accepted ? 'stores' : 'not stored')
      step.endRead(local.loaded)
    },
  ],
})

const checkSingleLoad = (state) =>
  hasUnfinishedProcess(state) ? 'a process waits for ever' : state.loads !== 1 ? `${state.loads} loads` : null

/** Other processes keep starting loads, and a write revokes the ticket of each one. */
const busyKey = {
  name: 'OTHERS',
  steps: repeatSteps(4, [
    (state, _local, step) => {
      if (state.pending) return false
      state.entry = null
      state.pending = { ticket: ++state.lastToken }
      step.log(`another process may load #${state.lastToken}`)
    },
    (state, _local, step) => {
      state.pending = null
      step.log('a write revokes it')
    },
  ]),
}

// After two rejected loads, the waiters in one process share one more load, whose result is not checked.
const lastLoadModel = (variant) => ({
  init: initialState({ flight: 'waiting' }),
  processes: [
    {
      name: 'LOADER',
      steps: [
        (_state, _local, step) => {
          step.beginRead()
          step.log('has waited twice')
        },
        (state, local, step) => {
          if (!variant.open) state.flight = 'begun'
          local.loaded = state.db
          step.log(`database: v${local.loaded}`)
        },
        (state, local, step) => {
          state.flight = { version: local.loaded }
          step.log('shares it')
          step.endRead(local.loaded)
        },
      ],
    },
    ...['J1', 'J2'].map((name) => ({
      name,
      steps: [
        (state, _local, step) => {
          step.beginRead()
          if (state.flight !== 'waiting') return step.stop()
          step.log('waits, too')
        },
        (state, _local, step) => {
          if (!state.flight.version) return false
          step.log('takes the result')
          step.endRead(state.flight.version)
        },
      ],
    })),
    writer('W1'),
    writer('W2'),
  ],
})

// Reads are numbered as they begin. The flight's `lastRead` is the last one that may use its result: the last to begin
// before the fill (the command that stores the value) was sent if Redis accepted it, and otherwise before the load.
const numberedFlightModel = (variant) => ({
  init: initialState({ reads: 0 }),
  faults: [evictState],
  processes: [
    {
      name: 'LOADER',
      steps: [
        (state, local, step) => {
          local.token = ++state.lastToken
          state.pending = { ticket: local.token }
          local.loadedAfter = state.reads
          step.log('gets a ticket, sends the query')
        },
        (state, local, step) => {
          local.loaded = state.db
          step.log('the database answers')
        },
        (state, local, step) => {
          local.confirmedAfter = state.reads
          step.log('sends the fill')
        },
        (state, local, step) => {
          local.accepted = state.pending?.ticket === local.token
          step.log(local.accepted ? 'stored' : 'refused')
        },
        (state, local, step) => {
          const confirmedAfter = variant.countAtReply ? state.reads : local.confirmedAfter
          state.flight = { version: local.loaded, lastRead: local.accepted ? confirmedAfter : local.loadedAfter }
          step.stop()
        },
      ],
    },
    ...['J1', 'J2'].map((name) => ({
      name,
      steps: [
        (state, local, step) => {
          step.beginRead()
          local.number = ++state.reads
          step.log('joins the flight')
        },
        (state, local, step) => {
          if (!state.flight) return false
          step.endRead(local.number <= state.flight.lastRead ? state.flight.version : state.db)
        },
      ],
    })),
    writer('W'),
  ],
})

export default [
  holds('waiting and polling, eviction, 2 writers', {
    init: initialState({ loads: 0 }),
    processes: [poller('P1'), poller('P2'), writer('W1'), writer('W2')],
    faults: [evictValue, evictState],
    checkEnd: checkStaleEntry,
  }),
  holds('4 processes, cold key, no faults: one load', {
    init: initialState({ loads: 0 }),
    processes: ['P1', 'P2', 'P3', 'P4'].map((name) => poller(name)),
    checkEnd: checkSingleLoad,
  }),
  fails('control: no ticket', ['end'], {
    init: initialState({ loads: 0 }),
    processes: ['P1', 'P2', 'P3'].map((name) => poller(name, { noTicket: true })),
    checkEnd: checkSingleLoad,
  }),
  holds('a key written all the time: a waiter gets its value', {
    init: initialState({ loads: 0 }),
    processes: [poller('P'), busyKey],
    checkEnd: (state) => (!state.processes[0].done ? 'waits for ever' : null),
  }),
  fails('control: waiters do not count new loaders', ['read'], {
    init: initialState({ loads: 0 }),
    processes: [poller('P', { waitForEver: true }), busyKey],
  }),
  holds('callers of one process share accepted loads', {
    init: initialState(),
    processes: [...sharedLoad({}), reader('R'), writer('W')],
    faults: [evictValue, evictState],
    checkEnd: checkStaleEntry,
  }),
  fails('control: callers share refused loads, too', ['read'], {
    init: initialState(),
    processes: [...sharedLoad({ takeAll: true }), writer('W')],
    faults: [evictState],
    checkEnd: checkStaleEntry,
  }),
  holds('after two refusals, the callers that wait share a load that begins then', lastLoadModel({})),
  fails('control: later callers join an uncached load', ['read'], lastLoadModel({ open: true })),
  holds(
    'a read uses a flight if it began before the load, or before an accepted fill was sent',
    numberedFlightModel({}),
  ),
  fails(
    'control: it is enough to begin before the answer to the fill',
    ['read'],
    numberedFlightModel({ countAtReply: true }),
  ),
]
