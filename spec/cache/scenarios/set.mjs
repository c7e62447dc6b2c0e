// Concurrent calls of `set` can reach Redis in any order, so `set` overwrites a cached row only with a higher version.
import { checkStaleEntry, evictState, evictValue, fails, holds, refresher, warmState } from '../parts.mjs'

// `rowVersion` is the version column, which an entry carries too. `deleted` means that the row does not exist.
const versionedReader = (name) => ({
  name,
  steps: [
    (state, local, step) => {
      step.beginRead()
      if (state.entry && state.entry.epoch === state.epoch) {
        step.log('hit')
        return step.endRead(state.entry.version)
      }
      if (!state.pending) {
        local.token = ++state.lastToken
        state.pending = { ticket: local.token }
      }
      step.log('miss')
    },
    (state, local, step) => {
      local.row = {
        version: state.db,
        rowVersion: state.rowVersion,
        epoch: state.epoch,
        ...(state.deleted && { deleted: true }),
      }
      step.log(`database: v${state.db}${state.deleted ? ', no row' : ''}`)
    },
    (state, local, step) => {
      const accepted = local.token && state.pending?.ticket === local.token
      if (accepted) {
        state.entry = local.row
        state.pending = null
      }
      step.log(accepted ? 'stores' : 'not stored')
      step.endRead(local.row.version)
    },
  ],
})

const setter = (name, variant = {}) => ({
  name,
  steps: [
    (state, local, step) => {
      if (state.deleted) return step.stop()
      local.written = ++state.db
      local.rowVersion = ++state.rowVersion
      step.log(`save: v${local.written}, version ${local.rowVersion}`)
    },
    (state, local, step) => {
      if (variant.blind || (state.entry ? !state.entry.deleted || variant.overwriteNotFound : variant.create)) {
        if (variant.blind || !state.entry || state.entry.deleted || local.rowVersion > state.entry.rowVersion) {
          state.entry = {
            version: local.written,
            rowVersion: local.rowVersion,
            epoch: variant.newEpoch ? state.epoch : (state.entry?.epoch ?? state.epoch),
          }
          step.log(`caches v${local.written}`)
        } else step.log('a newer version is cached')
      } else {
        state.entry = null
        step.log('nothing to overwrite')
      }
      if (!variant.keepLoad) state.pending = null
    },
    (_state, local, step) => step.endWrite(local.written),
  ],
})

const setModel = (variant, otherWriters = []) => ({
  init: warmState({ rowVersion: 1, epoch: 1, deleted: false, entry: { version: 1, rowVersion: 1, epoch: 1 } }),
  processes: [
    versionedReader('R1'),
    ...(otherWriters.length ? [] : [versionedReader('R2')]),
    setter('S1', variant),
    ...(otherWriters.length ? otherWriters : [setter('S2', variant)]),
  ],
  faults: [evictValue, evictState],
  checkEnd: (state) => (state.entry?.epoch === state.epoch ? checkStaleEntry(state) : null),
})

const deleter = () => ({
  name: 'DELETE',
  steps: [
    (state, local, step) => {
      local.written = ++state.db
      state.deleted = true
      step.log(`deletes the row: v${local.written}`)
    },
    (state, _local, step) => {
      state.entry = null
      state.pending = null
      step.log('invalidate')
    },
    (_state, local, step) => step.endWrite(local.written),
  ],
})

const inserter = (variant = {}) => ({
  name: 'INSERT',
  steps: [
    (state, local, step) => {
      if (!state.deleted) return false
      local.written = ++state.db
      state.deleted = false
      state.rowVersion = variant.restart ? 1 : state.rowVersion + 1
      step.log(`inserts it again: v${local.written}, version ${state.rowVersion}`)
    },
    (state, _local, step) => {
      state.entry = null
      state.pending = null
      step.log('invalidate')
    },
    (_state, local, step) => step.endWrite(local.written),
  ],
})

const clearAll = {
  name: 'CLEAR',
  steps: [
    (state, local, step) => {
      local.written = ++state.db
      state.rowVersion++
      step.log(`changes all rows: v${local.written}`)
    },
    (state, _local, step) => {
      state.epoch++
      step.log('clear()')
    },
    (_state, local, step) => step.endWrite(local.written),
  ],
}

const refreshModel = (variant) => ({
  ...setModel(variant),
  processes: [versionedReader('R'), refresher(), setter('S1', variant), setter('S2', variant)],
})

export default [
  holds('two sets, slow replies, eviction', setModel({})),
  fails('control: the last reply wins', ['read', 'end'], setModel({ blind: true })),
  fails('control: a set also creates a missing value', ['read', 'end'], setModel({ create: true })),
  holds('set and delete: a cached "not found" is dropped, not overwritten', setModel({}, [deleter()])),
  fails('control: a cached "not found" is overwritten', ['end'], setModel({ overwriteNotFound: true }, [deleter()])),
  holds('delete and insert, version goes on growing', setModel({}, [deleter(), inserter()])),
  fails(
    'limit: the new row starts at version 1 again',
    ['end'],
    setModel({}, [deleter(), inserter({ restart: true })]),
  ),
  holds(
    'set and clear() or invalidateTag: the overwritten value keeps its epoch and tag versions',
    setModel({}, [clearAll]),
  ),
  fails('control: the new value gets the present ones', ['read', 'end'], setModel({ newEpoch: true }, [clearAll])),
  holds('set while an expired value is loaded again', refreshModel({})),
  fails('control: set leaves that load its ticket', ['read', 'end'], refreshModel({ keepLoad: true })),
]
