// Write-behind adds values to a journal, from which one process at a time saves them.
import { checkStaleEntry, evictState, evictValue, fails, holds, warmState } from '../parts.mjs'

// `journal` has the unsaved entries of one key, and `db` is the version in the real row.
const journalReader = (name, variant = {}) => ({
  name,
  steps: [
    (state, local, step) => {
      step.beginRead()
      if (state.entry) {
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
      if (variant.order === 'row first') {
        local.row = state.db
        step.log(`row: v${local.row}`)
      } else if (variant.order !== 'row only') {
        local.loaded = state.journal.at(-1)?.version
        step.log(`journal: ${local.loaded ? `v${local.loaded}` : 'nothing'}`)
      }
    },
    (state, local, step) => {
      if (variant.order === 'row first') {
        local.loaded = state.journal.at(-1)?.version ?? local.row
        step.log(`journal, then v${local.loaded}`)
      } else {
        local.loaded ??= state.db
        step.log(`v${local.loaded}`)
      }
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

const enqueue = (name, variant = {}) => ({
  name,
  steps: [
    (state, local, step) => {
      local.written = ++state.last
      state.journal.push({ version: local.written })
      step.log(`adds v${local.written} to the journal`)
    },
    (state, local, step) => {
      state.entry = variant.put && state.entry ? { version: local.written } : null
      state.pending = null
      step.log(variant.put ? `caches v${local.written}` : 'invalidate')
    },
    (_state, local, step) => step.endWrite(local.written),
  ],
})

const saver = (name, variant = {}) => ({
  name,
  steps: [
    (state, local, step) => {
      if (!state.journal.length) return false
      if (!variant.outside) {
        if (state.saver) return false
        state.saver = name
      }
      local.batch = state.journal.map((item) => item.version)
      step.log(`reads ${local.batch.map((version) => `v${version}`)}`)
    },
    (state, local, step) => {
      if (!variant.outside && state.saver !== name) {
        step.log('the database has ended its transaction')
      } else {
        state.db = local.batch.at(-1)
        state.journal = state.journal.filter((item) => !local.batch.includes(item.version))
        if (!variant.outside) state.saver = null
        step.log(`saves v${state.db}, deletes the entries`)
      }
      delete local.batch
      step.goto(0)
    },
  ],
})

const idleTransactionTimeout = {
  name: 'the database ends an idle transaction',
  times: 1,
  act: (state) => {
    if (!state.saver) return false
    state.saver = null
  },
}

const writeBehindModel = (readerVariant, writerVariant, saverVariant) => ({
  init: warmState({ journal: [], last: 1, saver: null }),
  processes: [
    journalReader('R1', readerVariant),
    enqueue('S1', writerVariant),
    enqueue('S2', writerVariant),
    saver('F1', saverVariant),
    saver('F2', saverVariant),
  ],
  faults: [evictValue, evictState, idleTransactionTimeout],
  checkEnd: (state) =>
    state.journal.length
      ? 'unsaved entries'
      : state.db !== state.last
        ? `database ends at v${state.db}, the last write was v${state.last}`
        : checkStaleEntry(state),
})

// Entries 1 and 2 belong to different keys; 1 gets its number first and is committed last.
const entryNumbersModel = (variant) => ({
  init: () => ({ db: 0, journal: [0, 0], position: 0, saved: [] }),
  processes: [
    ...[1, 2].map((number) => ({
      name: `S${number}`,
      steps: [
        (state, _local, step) => {
          state.journal[number - 1] = 1
          step.log(`commits entry ${number}`)
          step.stop()
        },
      ],
    })),
    {
      name: 'F',
      steps: [
        (state, _local, step) => {
          const ids = [1, 2].filter(
            (number) => state.journal[number - 1] && (!variant.position || number > state.position),
          )
          if (!ids.length) return false
          for (const number of ids) {
            state.saved.push(number)
            if (!variant.position) state.journal[number - 1] = 0
          }
          state.position = Math.max(...ids)
          step.log(`saves ${ids}`)
          step.goto(0)
        },
      ],
    },
  ],
  checkEnd: (state) => (state.saved.length !== 2 ? `saved: ${state.saved}` : null),
})

// Two sets of one key. The one with the lower number is committed last, while the other is being saved.
const commitOrderModel = (variant) => ({
  init: warmState({ entry: null, journal: [], lastNumber: 0, saver: null }),
  processes: [
    journalReader('R'),
    ...['S1', 'S2'].map((name) => ({
      name,
      steps: [
        (state, local, step) => {
          if (variant.lock) {
            if (state.lock) return false
            state.lock = name
          }
          local.number = ++state.lastNumber
          step.log(`takes number ${local.number}`)
        },
        (state, local, step) => {
          state.journal.push({ version: local.number + 1, number: local.number })
          state.journal.sort((a, b) => a.number - b.number)
          delete state.lock
          step.log(`commits entry ${local.number}`)
        },
        (state, _local, step) => {
          state.entry = null
          state.pending = null
          step.log('invalidate')
          step.stop()
        },
      ],
    })),
    saver('F'),
  ],
  checkEnd: checkStaleEntry,
})

export default [
  holds('journal first, then the row; 2 savers, one of them frozen', writeBehindModel({}, {}, {})),
  fails('control: reads ask only for the row', ['read', 'end'], writeBehindModel({ order: 'row only' }, {}, {})),
  fails('control: the row first, then the journal', ['read', 'end'], writeBehindModel({ order: 'row first' }, {}, {})),
  fails('control: set puts its value into the cache', ['read', 'end'], writeBehindModel({}, { put: true }, {})),
  fails(
    'control: entries are read before the transaction that saves them',
    ['read', 'end'],
    writeBehindModel({}, {}, { outside: true }),
  ),
  holds('saved entries are deleted', entryNumbersModel({})),
  fails('control: only the number of the last saved entry is kept', ['end'], entryNumbersModel({ position: true })),
  holds('a lock for each key: the order of numbers is the order of commits', commitOrderModel({ lock: true })),
  fails('control: no lock', ['end'], commitOrderModel({})),
]
