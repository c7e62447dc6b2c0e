// Write-behind adds values to a journal, from which one process at a time saves them.
import { evictState, evictValue, fails, holds, oldEntry, warm } from '../parts.mjs'

// `journal` has the unsaved entries of one key, and `db` is the version in the real row.
const journalReader = (name, variant = {}) => ({
  name,
  steps: [
    (state, own, step) => {
      step.beginRead()
      if (state.entry) {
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
      if (variant.order === 'row first') {
        own.row = state.db
        step.say(`row: v${own.row}`)
      } else if (variant.order !== 'row only') {
        own.loaded = state.journal.at(-1)?.version
        step.say(`journal: ${own.loaded ? `v${own.loaded}` : 'nothing'}`)
      }
    },
    (state, own, step) => {
      if (variant.order === 'row first') {
        own.loaded = state.journal.at(-1)?.version ?? own.row
        step.say(`journal, then v${own.loaded}`)
      } else {
        own.loaded ??= state.db
        step.say(`v${own.loaded}`)
      }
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

const enqueue = (name, variant = {}) => ({
  name,
  steps: [
    (state, own, step) => {
      own.written = ++state.last
      state.journal.push({ version: own.written })
      step.say(`adds v${own.written} to the journal`)
    },
    (state, own, step) => {
      state.entry = variant.put && state.entry ? { version: own.written } : null
      state.pending = null
      step.say(variant.put ? `caches v${own.written}` : 'invalidate')
    },
    (_state, own, step) => step.endWrite(own.written),
  ],
})

const saver = (name, variant = {}) => ({
  name,
  steps: [
    (state, own, step) => {
      if (!state.journal.length) return false
      if (!variant.outside) {
        if (state.saver) return false
        state.saver = name
      }
      own.batch = state.journal.map((item) => item.version)
      step.say(`reads ${own.batch.map((version) => `v${version}`)}`)
    },
    (state, own, step) => {
      if (!variant.outside && state.saver !== name) {
        step.say('the database has ended its transaction')
      } else {
        state.db = own.batch.at(-1)
        state.journal = state.journal.filter((item) => !own.batch.includes(item.version))
        if (!variant.outside) state.saver = null
        step.say(`saves v${state.db}, deletes the entries`)
      }
      delete own.batch
      step.goto(0)
    },
  ],
})

const frozen = {
  name: 'the database ends an idle transaction',
  times: 1,
  act: (state) => {
    if (!state.saver) return false
    state.saver = null
  },
}

const writeBehind = (reading, writing, saving) => ({
  init: warm({ journal: [], last: 1, saver: null }),
  processes: [
    journalReader('R1', reading),
    enqueue('S1', writing),
    enqueue('S2', writing),
    saver('F1', saving),
    saver('F2', saving),
  ],
  faults: [evictValue, evictState, frozen],
  checkEnd: (state) =>
    state.journal.length
      ? 'unsaved entries'
      : state.db !== state.last
        ? `database ends at v${state.db}, the last write was v${state.last}`
        : oldEntry(state),
})

// Entries 1 and 2 belong to different keys; 1 gets its number first and is committed last.
const numbers = (variant) => ({
  init: () => ({ db: 0, journal: [0, 0], position: 0, saved: [] }),
  processes: [
    ...[1, 2].map((number) => ({
      name: `S${number}`,
      steps: [
        (state, _own, step) => {
          state.journal[number - 1] = 1
          step.say(`commits entry ${number}`)
          step.stop()
        },
      ],
    })),
    {
      name: 'F',
      steps: [
        (state, _own, step) => {
          const ids = [1, 2].filter(
            (number) => state.journal[number - 1] && (!variant.position || number > state.position),
          )
          if (!ids.length) return false
          for (const number of ids) {
            state.saved.push(number)
            if (!variant.position) state.journal[number - 1] = 0
          }
          state.position = Math.max(...ids)
          step.say(`saves ${ids}`)
          step.goto(0)
        },
      ],
    },
  ],
  checkEnd: (state) => (state.saved.length !== 2 ? `saved: ${state.saved}` : null),
})

// Two sets of one key. The one with the lower number is committed last, while the other is being saved.
const order = (variant) => ({
  init: warm({ entry: null, journal: [], lastNumber: 0, saver: null }),
  processes: [
    journalReader('R'),
    ...['S1', 'S2'].map((name) => ({
      name,
      steps: [
        (state, own, step) => {
          if (variant.lock) {
            if (state.lock) return false
            state.lock = name
          }
          own.number = ++state.lastNumber
          step.say(`takes number ${own.number}`)
        },
        (state, own, step) => {
          state.journal.push({ version: own.number + 1, number: own.number })
          state.journal.sort((a, b) => a.number - b.number)
          delete state.lock
          step.say(`commits entry ${own.number}`)
        },
        (state, _own, step) => {
          state.entry = null
          state.pending = null
          step.say('invalidate')
          step.stop()
        },
      ],
    })),
    saver('F'),
  ],
  checkEnd: oldEntry,
})

export default [
  holds('journal first, then the row; 2 savers, one of them frozen', writeBehind({}, {}, {})),
  fails('control: reads ask only for the row', ['read', 'end'], writeBehind({ order: 'row only' }, {}, {})),
  fails('control: the row first, then the journal', ['read', 'end'], writeBehind({ order: 'row first' }, {}, {})),
  fails('control: set puts its value into the cache', ['read', 'end'], writeBehind({}, { put: true }, {})),
  fails(
    'control: entries are read before the transaction that saves them',
    ['read', 'end'],
    writeBehind({}, {}, { outside: true }),
  ),
  holds('saved entries are deleted', numbers({})),
  fails('control: only the number of the last saved entry is kept', ['end'], numbers({ position: true })),
  holds('a lock for each key: the order of numbers is the order of commits', order({ lock: true })),
  fails('control: no lock', ['end'], order({})),
]
