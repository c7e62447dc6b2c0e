// A follower invalidates what the change log of the database reports.
import { fails, holds, oldEntry, reader, warm } from '../parts.mjs'

// Writers do not invalidate. Redis keeps `position` in the change log, and `db` is the number of changes in the log.
const foreign = (name) => ({
  name,
  steps: [
    (state, _own, step) => {
      state.db++
      step.say(`changes the row: v${state.db}`)
      step.stop()
    },
  ],
})

const follower = (name, variant = {}) => ({
  name,
  steps: [
    (state, own, step) => {
      if (state.position === null) {
        own.from = null
        if (variant.clearFirst) {
          state.entry = null
          state.pending = null
          step.say('no position: clears the cache')
        } else {
          own.to = state.db
          step.say(`no position: the log ends at ${own.to}`)
        }
        return
      }
      const from = variant.memory && own.remembered ? own.remembered : state.position
      if (from >= state.db) return false
      own.from = from
      own.to = state.db
      step.say(`reads changes ${own.from + 1} to ${own.to}`)
    },
    (state, own, step) => {
      if (own.from === null && variant.clearFirst) {
        state.position = state.db
        step.say(`position ${state.position}`)
        delete own.from
        return step.goto(0)
      }
      if (!variant.memory && !variant.apart && state.position !== own.from) {
        step.say(`position is ${state.position}, not ${own.from}: reads again`)
        delete own.from
        delete own.to
        return step.goto(0)
      }
      state.entry = null
      state.pending = null
      step.say('invalidates')
      if (!variant.apart) {
        state.position = own.to
        if (variant.memory) own.remembered = own.to
        step.say(`and stores position ${own.to}`)
        delete own.from
        delete own.to
        step.goto(0)
      }
    },
    (state, own, step) => {
      if (state.position === own.from) state.position = own.to
      step.say(`position ${state.position}`)
      delete own.from
      delete own.to
      step.goto(0)
    },
  ],
})

const backup = {
  name: 'backup or replica',
  times: 1,
  act: (state) => {
    state.old = { entry: state.entry, pending: state.pending, position: state.position }
  },
}

const restore = (part) => ({
  name: `Redis goes back to it${part ? ` (only the node with the entry)` : ''}`,
  times: 1,
  act: (state) => {
    if (!state.old) return false
    state.entry = state.old.entry
    state.pending = state.old.pending
    if (!part) state.position = state.old.position
    state.old = null
  },
})

const emptied = {
  name: 'Redis restarts empty',
  times: 1,
  act: (state) => {
    state.entry = null
    state.pending = null
    state.position = null
  },
}

const followed = (followers, faults, number = 2) => ({
  init: warm({ position: 1, old: null }),
  processes: [reader('R1'), ...(number > 1 ? [reader('R2')] : []), foreign('W1'), foreign('W2'), ...followers],
  faults,
  checkEnd: oldEntry,
})

// Change 1 belongs to a transaction that ends after the one with change 2. `key`: which of them changes the cached row.
// The position says which numbers had been given out (below `next`) and which of them were still open.
const openFirst = (variant) => ({
  init: warm({ next: 1, open: [], log: ['open', 'open'] }),
  processes: [
    reader('R'),
    ...[1, 2]
      .filter((number) => !(variant.never && number === 1))
      .map((number) => ({
        name: `T${number}`,
        steps: [
          (state, _own, step) => {
            state.log[number - 1] = 'done'
            if (number === variant.key) state.db++
            step.say(`commits change ${number}`)
            step.stop()
          },
        ],
      })),
    {
      name: 'F',
      steps: [
        (state, _own, step) => {
          const open = [1, 2].filter((number) => state.log[number - 1] === 'open')
          const ids = [1, 2].filter(
            (number) =>
              !open.includes(number) &&
              (number >= state.next || state.open.includes(number)) &&
              !(variant.wait && number > open[0]),
          )
          if (!ids.length) return false
          if (ids.includes(variant.key)) {
            state.entry = null
            state.pending = null
          }
          state.next = variant.byNumber ? Math.max(...ids) + 1 : variant.wait ? (open[0] ?? 3) : 3
          state.open = variant.byNumber || variant.wait ? [] : open
          step.say(`applies ${ids}; position ${state.next}, open: ${state.open}`)
          step.goto(0)
        },
      ],
    },
  ],
  checkEnd: oldEntry,
})

export default [
  holds(
    'Redis restored, position stored by the script that invalidates',
    followed([follower('F')], [backup, restore()]),
  ),
  fails(
    'control: position stored by a second command',
    ['end'],
    followed([follower('F', { apart: true })], [backup, restore()], 1),
  ),
  fails(
    'control: the follower goes on from its own memory',
    ['end'],
    followed([follower('F', { memory: true })], [backup, restore()], 1),
  ),
  holds('two followers at once, Redis restored', followed([follower('F1'), follower('F2')], [backup, restore()], 1)),
  holds(
    'Redis emptied: reads the end of the log, then clears',
    followed([follower('F1'), follower('F2')], [emptied], 1),
  ),
  fails(
    'control: clears, then reads the end of the log',
    ['end'],
    followed([follower('F', { clearFirst: true })], [emptied], 1),
  ),
  fails(
    'limit: Redis Cluster, one node goes back, the position lies on another',
    ['end'],
    followed([follower('F')], [backup, restore(true)], 1),
  ),
  holds('a transaction with a lower number commits later', openFirst({ key: 1 })),
  holds('an open transaction delays no other change', openFirst({ key: 2, never: true })),
  fails('control: the position is the highest number read', ['end'], openFirst({ key: 1, byNumber: true })),
  fails('control: changes wait for all older transactions', ['end'], openFirst({ key: 2, never: true, wait: true })),
]
