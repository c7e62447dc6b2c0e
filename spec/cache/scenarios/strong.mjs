// With 'strong', a read is as fresh as any earlier read, including queries that bypass the cache.
import {
  checkStaleEntry,
  evictState,
  evictValue,
  fails,
  holds,
  initialState,
  reader,
  sharedLoad,
  warmState,
} from '../parts.mjs'

// `pending.lock` is the running update. While `pending.markers` has a write that may commit, reads go to the database.
const beginUpdate = (state, local, variant) => {
  local.token = ++state.lastToken
  if (!variant.keepValue) state.entry = null
  state.pending = {
    markers: [...(state.pending?.markers ?? []), local.token],
    lock: variant.shared ? state.pending?.lock : local.token,
  }
}

const endUpdate = (state, local, keepMarker) => {
  state.entry = null
  if (!state.pending) return
  delete state.pending.ticket
  if (!keepMarker) state.pending.markers = (state.pending.markers ?? []).filter((token) => token !== local.token)
  if (state.pending.lock === local.token) delete state.pending.lock
  if (!state.pending.markers?.length) state.pending = null
}

const update = (name, variant = {}) => ({
  name,
  canCrash: variant.canCrash,
  steps: [
    (state, local, step) => {
      if (state.pending?.lock) return false
      beginUpdate(state, local, variant)
      step.log(`lock #${local.token}, value deleted`)
    },
    (state, local, step) => {
      if (state.timedOut?.includes(local.token)) {
        step.log('the database has ended the transaction')
        return step.stop()
      }
      local.written = ++state.db
      step.log(`commits v${local.written}`)
    },
    (state, local, step) => {
      endUpdate(state, local)
      step.log('unlock, value deleted')
    },
    (_state, local, step) => step.endWrite(local.written),
  ],
})

const databaseReader = (name = 'SQL') => ({
  name,
  steps: [
    (state, _local, step) => {
      step.beginRead()
      step.log(`reads the database: v${state.db}`)
      step.endRead(state.db, true)
    },
  ],
})

const STRONG = { strong: true }

/** The lock expires. Unless `canCommitLater` is set, the database has aborted the transaction by then. */
const lockExpires = (canCommitLater) => ({
  name: `writeTimeoutMs is over${canCommitLater ? ', the writer was frozen before it began its transaction' : ''}`,
  times: 1,
  act: (state) => {
    if (!state.pending?.markers?.length) return false
    if (!canCommitLater) state.timedOut = [...(state.timedOut ?? []), ...state.pending.markers]
    state.pending = null
  },
})

const ticketExpires = {
  name: 'the ticket expires',
  times: 1,
  act: (state) => {
    if (!state.pending?.ticket) return false
    delete state.pending.ticket
    if (!state.pending.markers?.length) state.pending = null
  },
}

const lostLockModel = (fault, strong, canCrash) => ({
  init: warmState(),
  processes: [
    reader('R1', { strong }),
    reader('R2', { strong }),
    ...(strong ? [databaseReader()] : []),
    update('W', { canCrash }),
  ],
  faults: [fault],
  checkEnd: checkStaleEntry,
})

// The connection breaks during COMMIT. The commit lands later, but before the lock expires.
const unknownCommitModel = (variant, otherWriters = []) => ({
  init: warmState({ commitUnderWay: null }),
  processes: [
    reader('R1', STRONG),
    ...(otherWriters.length ? [] : [reader('R2', STRONG)]),
    databaseReader(),
    {
      name: 'W1',
      steps: [
        (state, local, step) => {
          if (state.pending?.lock) return false
          beginUpdate(state, local, variant)
          step.log(`lock #${local.token}`)
        },
        (state, _local, step) => {
          state.commitUnderWay = 'sent'
          step.log('COMMIT sent, connection lost')
        },
        (state, local, step) => {
          endUpdate(state, local, !variant.clear)
          step.log(variant.clear ? 'unlock, reads are cached again' : 'unlock, reads still go to the database')
          step.stop()
        },
      ],
    },
    ...otherWriters,
    {
      name: 'DATABASE',
      steps: [
        (state, _local, step) => {
          if (!state.commitUnderWay) return false
          state.commitUnderWay = null
          state.db++
          step.log(`the commit lands: v${state.db}`)
        },
      ],
    },
  ],
  faults: [
    {
      name: 'writeTimeoutMs is over',
      times: 1,
      act: (state) => {
        if (state.commitUnderWay || state.processes.at(-1).next === 0 || !state.pending?.markers?.length) return false
        state.pending = null
      },
    },
  ],
  checkEnd: checkStaleEntry,
})

// A possible deadlock: a transaction changes the row and then calls `invalidate`, while an `update` holds the cache's
// lock and waits for the row.
const rowLockModel = (variant) => ({
  init: warmState({ row: null }),
  processes: [
    reader('R', STRONG),
    databaseReader(),
    {
      name: 'TRANSACTION',
      steps: [
        (state, _local, step) => {
          if (state.row) return false
          state.row = 'T'
          step.log('changes the row')
        },
        (state, local, step) => {
          if (variant.exclusive && state.pending?.lock) return false
          beginUpdate(state, local, { shared: !variant.exclusive })
          step.log('invalidate: reads go to the database')
        },
        (state, local, step) => {
          local.written = ++state.db
          state.row = null
          step.log(`commits v${local.written}`)
        },
        (state, local, step) => {
          endUpdate(state, local)
          step.log('end')
          step.endWrite(local.written)
        },
      ],
    },
    {
      name: 'UPDATE',
      steps: [
        (state, local, step) => {
          if (state.pending?.lock) return false
          beginUpdate(state, local, {})
          step.log('lock')
        },
        (state, local, step) => {
          if (state.row) return false
          local.written = ++state.db
          step.log(`commits v${local.written}`)
        },
        (state, local, step) => {
          endUpdate(state, local)
          step.log('unlock')
          step.endWrite(local.written)
        },
      ],
    },
  ],
  checkEnd: (state) =>
    state.processes.slice(2).some(({ done }) => !done)
      ? 'transaction and update wait for each other'
      : checkStaleEntry(state),
})

export default [
  holds('strong, value evicted alone, writer may crash', {
    init: warmState(),
    processes: [reader('R1', STRONG), reader('R2', STRONG), databaseReader(), update('W', { canCrash: true })],
    faults: [evictValue, ticketExpires, lockExpires()],
    checkEnd: checkStaleEntry,
  }),
  holds('strong, 2 writers', {
    init: warmState(),
    processes: [reader('R1', STRONG), databaseReader(), update('W1', { canCrash: true }), update('W2')],
    faults: [ticketExpires, lockExpires()],
    checkEnd: checkStaleEntry,
  }),
  holds('strong, callers of one process share accepted loads', {
    init: initialState(),
    processes: [...sharedLoad(STRONG), databaseReader(), update('W', { canCrash: true })],
    faults: [ticketExpires, lockExpires()],
    checkEnd: checkStaleEntry,
  }),
  fails('control: callers share refused loads, too', ['read'], {
    init: initialState(),
    processes: [...sharedLoad({ ...STRONG, takeAll: true }), databaseReader(), update('W')],
    checkEnd: checkStaleEntry,
  }),
  fails('control: the lock leaves the value, a hit does not look at the lock', ['read'], {
    init: warmState(),
    processes: [reader('R1', STRONG), databaseReader(), update('W', { keepValue: true })],
    checkEnd: checkStaleEntry,
  }),
  fails(
    'limit: lock evicted or Redis restarted empty: not strong for this write',
    ['read'],
    lostLockModel(evictState, true),
  ),
  holds('a write whose lock was evicted is still read-after-write', lostLockModel(evictState, false)),
  fails('limit: lock evicted and the writer crashes: old until ttlMs', ['end'], lostLockModel(evictState, false, true)),
  fails(
    'limit: writer frozen for longer than writeTimeoutMs: not strong for this write',
    ['read'],
    lostLockModel(lockExpires(true), true),
  ),
  holds('a write that was frozen beyond its lock is still read-after-write', lostLockModel(lockExpires(true), false)),
  holds('commit unknown: reads go to the database until writeTimeoutMs is over', unknownCommitModel({})),
  holds('commit unknown, the next writer does not wait and does not end that', unknownCommitModel({}, [update('W2')])),
  fails('control: an error clears the lock like a success', ['read', 'end'], unknownCommitModel({ clear: true })),
  holds('invalidate in a transaction marks the key without waiting for its lock', rowLockModel({})),
  fails('control: invalidate in a transaction takes the lock', ['end'], rowLockModel({ exclusive: true })),
]
