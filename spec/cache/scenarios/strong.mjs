// With 'strong', a read is as fresh as any earlier read, including queries that bypass the cache.
import { evictState, evictValue, fails, holds, initial, oldEntry, reader, sharedLoad, warm } from '../parts.mjs'

// `pending.lock` is the running update. While `pending.markers` has a write that may commit, reads go to the database.
const begin = (state, own, variant) => {
  own.token = ++state.lastToken
  if (!variant.keepValue) state.entry = null
  state.pending = {
    markers: [...(state.pending?.markers ?? []), own.token],
    lock: variant.shared ? state.pending?.lock : own.token,
  }
}

const end = (state, own, keepMark) => {
  state.entry = null
  if (!state.pending) return
  delete state.pending.ticket
  if (!keepMark) state.pending.markers = (state.pending.markers ?? []).filter((token) => token !== own.token)
  if (state.pending.lock === own.token) delete state.pending.lock
  if (!state.pending.markers?.length) state.pending = null
}

const update = (name, variant = {}) => ({
  name,
  canCrash: variant.canCrash,
  steps: [
    (state, own, step) => {
      if (state.pending?.lock) return false
      begin(state, own, variant)
      step.say(`lock #${own.token}, value deleted`)
    },
    (state, own, step) => {
      if (state.timedOut?.includes(own.token)) {
        step.say('the database has ended the transaction')
        return step.stop()
      }
      own.written = ++state.db
      step.say(`commits v${own.written}`)
    },
    (state, own, step) => {
      end(state, own)
      step.say('unlock, value deleted')
    },
    (_state, own, step) => step.endWrite(own.written),
  ],
})

const direct = (name = 'SQL') => ({
  name,
  steps: [
    (state, _own, step) => {
      step.beginRead()
      step.say(`reads the database: v${state.db}`)
      step.endRead(state.db, true)
    },
  ],
})

const STRONG = { strong: true }

/** The lock's time is over. `late`: the database may still commit afterwards. */
const lockOver = (late) => ({
  name: `writeTimeoutMs is over${late ? ', the writer was frozen before it began its transaction' : ''}`,
  times: 1,
  act: (state) => {
    if (!state.pending?.markers?.length) return false
    if (!late) state.timedOut = [...(state.timedOut ?? []), ...state.pending.markers]
    state.pending = null
  },
})

const evictLoad = {
  name: 'the ticket expires',
  times: 1,
  act: (state) => {
    if (!state.pending?.ticket) return false
    delete state.pending.ticket
    if (!state.pending.markers?.length) state.pending = null
  },
}

const lost = (what, strong, canCrash) => ({
  init: warm(),
  processes: [
    reader('R1', { strong }),
    reader('R2', { strong }),
    ...(strong ? [direct()] : []),
    update('W', { canCrash }),
  ],
  faults: [what],
  checkEnd: oldEntry,
})

// The connection breaks during COMMIT. The commit lands later, but before the lock's time is over.
const unknown = (variant, more = []) => ({
  init: warm({ commitUnderWay: null }),
  processes: [
    reader('R1', STRONG),
    ...(more.length ? [] : [reader('R2', STRONG)]),
    direct(),
    {
      name: 'W1',
      steps: [
        (state, own, step) => {
          if (state.pending?.lock) return false
          begin(state, own, variant)
          step.say(`lock #${own.token}`)
        },
        (state, _own, step) => {
          state.commitUnderWay = 'sent'
          step.say('COMMIT sent, connection lost')
        },
        (state, own, step) => {
          end(state, own, !variant.clear)
          step.say(variant.clear ? 'unlock, reads are cached again' : 'unlock, reads still go to the database')
          step.stop()
        },
      ],
    },
    ...more,
    {
      name: 'DATABASE',
      steps: [
        (state, _own, step) => {
          if (!state.commitUnderWay) return false
          state.commitUnderWay = null
          state.db++
          step.say(`the commit lands: v${state.db}`)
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
  checkEnd: oldEntry,
})

// A transaction has changed the row and then calls invalidate; an update() has the lock and waits for the row.
const rowLock = (variant) => ({
  init: warm({ row: null }),
  processes: [
    reader('R', STRONG),
    direct(),
    {
      name: 'TRANSACTION',
      steps: [
        (state, _own, step) => {
          if (state.row) return false
          state.row = 'T'
          step.say('changes the row')
        },
        (state, own, step) => {
          if (variant.exclusive && state.pending?.lock) return false
          begin(state, own, { shared: !variant.exclusive })
          step.say('invalidate: reads go to the database')
        },
        (state, own, step) => {
          own.written = ++state.db
          state.row = null
          step.say(`commits v${own.written}`)
        },
        (state, own, step) => {
          end(state, own)
          step.say('end')
          step.endWrite(own.written)
        },
      ],
    },
    {
      name: 'UPDATE',
      steps: [
        (state, own, step) => {
          if (state.pending?.lock) return false
          begin(state, own, {})
          step.say('lock')
        },
        (state, own, step) => {
          if (state.row) return false
          own.written = ++state.db
          step.say(`commits v${own.written}`)
        },
        (state, own, step) => {
          end(state, own)
          step.say('unlock')
          step.endWrite(own.written)
        },
      ],
    },
  ],
  checkEnd: (state) =>
    state.processes.slice(2).some(({ done }) => !done) ? 'transaction and update wait for each other' : oldEntry(state),
})

export default [
  holds('strong, value evicted alone, writer may crash', {
    init: warm(),
    processes: [reader('R1', STRONG), reader('R2', STRONG), direct(), update('W', { canCrash: true })],
    faults: [evictValue, evictLoad, lockOver()],
    checkEnd: oldEntry,
  }),
  holds('strong, 2 writers', {
    init: warm(),
    processes: [reader('R1', STRONG), direct(), update('W1', { canCrash: true }), update('W2')],
    faults: [evictLoad, lockOver()],
    checkEnd: oldEntry,
  }),
  holds('strong, callers of one process share accepted loads', {
    init: initial(),
    processes: [...sharedLoad(STRONG), direct(), update('W', { canCrash: true })],
    faults: [evictLoad, lockOver()],
    checkEnd: oldEntry,
  }),
  fails('control: callers share refused loads, too', ['read'], {
    init: initial(),
    processes: [...sharedLoad({ ...STRONG, takeAll: true }), direct(), update('W')],
    checkEnd: oldEntry,
  }),
  fails('control: the lock leaves the value, a hit does not look at the lock', ['read'], {
    init: warm(),
    processes: [reader('R1', STRONG), direct(), update('W', { keepValue: true })],
    checkEnd: oldEntry,
  }),
  fails('limit: lock evicted or Redis restarted empty: not strong for this write', ['read'], lost(evictState, true)),
  holds('a write whose lock was evicted is still read-after-write', lost(evictState, false)),
  fails('limit: lock evicted and the writer crashes: old until ttlMs', ['end'], lost(evictState, false, true)),
  fails(
    'limit: writer frozen for longer than writeTimeoutMs: not strong for this write',
    ['read'],
    lost(lockOver(true), true),
  ),
  holds('a write that was frozen beyond its lock is still read-after-write', lost(lockOver(true), false)),
  holds('commit unknown: reads go to the database until writeTimeoutMs is over', unknown({})),
  holds('commit unknown, the next writer does not wait and does not end that', unknown({}, [update('W2')])),
  fails('control: an error clears the lock like a success', ['read', 'end'], unknown({ clear: true })),
  holds('invalidate in a transaction marks the key without waiting for its lock', rowLock({})),
  fails('control: invalidate in a transaction takes the lock', ['end'], rowLock({ exclusive: true })),
]
