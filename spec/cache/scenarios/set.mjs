// `set` overwrites a cached row with a higher version.
import { evictState, evictValue, fails, holds, oldEntry, refresher, warm } from '../parts.mjs'

// `rowVersion` is the version column, which an entry carries too. `deleted` means that the row does not exist.
const versioned = (name) => ({
  name,
  steps: [
    (state, own, step) => {
      step.beginRead()
      if (state.entry && state.entry.epoch === state.epoch) {
        step.say('hit')
        return step.endRead(state.entry.version)
      }
      if (!state.pending) {
        own.token = ++state.lastToken
        state.pending = { ticket: own.token }
      }
      step.say('miss')
    },
    (state, own, step) => {
      own.row = {
        version: state.db,
        rowVersion: state.rowVersion,
        epoch: state.epoch,
        ...(state.deleted && { deleted: true }),
      }
      step.say(`database: v${state.db}${state.deleted ? ', no row' : ''}`)
    },
    (state, own, step) => {
      const accepted = own.token && state.pending?.ticket === own.token
      if (accepted) {
        state.entry = own.row
        state.pending = null
      }
      step.say(accepted ? 'stores' : 'not stored')
      step.endRead(own.row.version)
    },
  ],
})

const set = (name, variant = {}) => ({
  name,
  steps: [
    (state, own, step) => {
      if (state.deleted) return step.stop()
      own.written = ++state.db
      own.rowVersion = ++state.rowVersion
      step.say(`save: v${own.written}, version ${own.rowVersion}`)
    },
    (state, own, step) => {
      if (variant.blind || (state.entry ? !state.entry.deleted || variant.overwriteNotFound : variant.create)) {
        if (variant.blind || !state.entry || state.entry.deleted || own.rowVersion > state.entry.rowVersion) {
          state.entry = {
            version: own.written,
            rowVersion: own.rowVersion,
            epoch: variant.newEpoch ? state.epoch : (state.entry?.epoch ?? state.epoch),
          }
          step.say(`caches v${own.written}`)
        } else step.say('a newer version is cached')
      } else {
        state.entry = null
        step.say('nothing to overwrite')
      }
      if (!variant.keepLoad) state.pending = null
    },
    (_state, own, step) => step.endWrite(own.written),
  ],
})

const sets = (variant, more = []) => ({
  init: warm({ rowVersion: 1, epoch: 1, deleted: false, entry: { version: 1, rowVersion: 1, epoch: 1 } }),
  processes: [
    versioned('R1'),
    ...(more.length ? [] : [versioned('R2')]),
    set('S1', variant),
    ...(more.length ? more : [set('S2', variant)]),
  ],
  faults: [evictValue, evictState],
  checkEnd: (state) => (state.entry?.epoch === state.epoch ? oldEntry(state) : null),
})

const remove = () => ({
  name: 'DELETE',
  steps: [
    (state, own, step) => {
      own.written = ++state.db
      state.deleted = true
      step.say(`deletes the row: v${own.written}`)
    },
    (state, _own, step) => {
      state.entry = null
      state.pending = null
      step.say('invalidate')
    },
    (_state, own, step) => step.endWrite(own.written),
  ],
})

const insert = (variant = {}) => ({
  name: 'INSERT',
  steps: [
    (state, own, step) => {
      if (!state.deleted) return false
      own.written = ++state.db
      state.deleted = false
      state.rowVersion = variant.restart ? 1 : state.rowVersion + 1
      step.say(`inserts it again: v${own.written}, version ${state.rowVersion}`)
    },
    (state, _own, step) => {
      state.entry = null
      state.pending = null
      step.say('invalidate')
    },
    (_state, own, step) => step.endWrite(own.written),
  ],
})

const clearAll = {
  name: 'CLEAR',
  steps: [
    (state, own, step) => {
      own.written = ++state.db
      state.rowVersion++
      step.say(`changes all rows: v${own.written}`)
    },
    (state, _own, step) => {
      state.epoch++
      step.say('clear()')
    },
    (_state, own, step) => step.endWrite(own.written),
  ],
}

const refreshed = (variant) => ({
  ...sets(variant),
  processes: [versioned('R'), refresher(), set('S1', variant), set('S2', variant)],
})

export default [
  holds('two sets, slow replies, eviction', sets({})),
  fails('control: the last reply wins', ['read', 'end'], sets({ blind: true })),
  fails('control: a set also creates a missing value', ['read', 'end'], sets({ create: true })),
  holds('set and delete: a cached "not found" is dropped, not overwritten', sets({}, [remove()])),
  fails('control: a cached "not found" is overwritten', ['end'], sets({ overwriteNotFound: true }, [remove()])),
  holds('delete and insert, version goes on growing', sets({}, [remove(), insert()])),
  fails('limit: the new row starts at version 1 again', ['end'], sets({}, [remove(), insert({ restart: true })])),
  holds(
    'set and clear() or invalidateTag: the overwritten value keeps its epoch and tag versions',
    sets({}, [clearAll]),
  ),
  fails('control: the new value gets the present ones', ['read', 'end'], sets({ newEpoch: true }, [clearAll])),
  holds('set while an expired value is loaded again', refreshed({})),
  fails('control: set leaves that load its ticket', ['read', 'end'], refreshed({ keepLoad: true })),
]
