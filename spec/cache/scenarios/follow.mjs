// Some writers change the database without invalidating the cache. A follower reads the database's change log, and
// invalidates the rows that it reports.
import { checkStaleEntry, fails, holds, reader, warmState } from '../parts.mjs'

// Writers do not invalidate. Redis keeps `position` in the change log, and `db` is the number of changes in the log.
const externalWriter = (name) => ({
  name,
  steps: [
    (state, _local, step) => {
      state.db++
      step.log(`changes the row: v${state.db}`)
      step.stop()
    },
  ],
})

const follower = (name, variant = {}) => ({
  name,
  steps: [
    (state, local, step) => {
      if (state.position === null) {
        local.from = null
        if (variant.clearFirst) {
          state.entry = null
          state.pending = null
          step.log('no position: clears the cache')
        } else {
          local.to = state.db
          step.log(`no position: the log ends at ${local.to}`)
        }
        return
      }
      const from = variant.memory && local.remembered ? local.remembered : state.position
      if (from >= state.db) return false
      local.from = from
      local.to = state.db
      step.log(`reads changes ${local.from + 1} to ${local.to}`)
    },
    (state, local, step) => {
      if (local.from === null && variant.clearFirst) {
        state.position = state.db
        step.log(`position ${state.position}`)
        delete local.from
        return step.goto(0)
      }
      if (!variant.memory && !variant.apart && state.position !== local.from) {
        step.log(`position is ${state.position}, not ${local.from}: reads again`)
        delete local.from
        delete local.to
        return step.goto(0)
      }
      state.entry = null
      state.pending = null
      step.log('invalidates')
      if (!variant.apart) {
        state.position = local.to
        if (variant.memory) local.remembered = local.to
        step.log(`and stores position ${local.to}`)
        delete local.from
        delete local.to
        step.goto(0)
      }
    },
    (state, local, step) => {
      if (state.position === local.from) state.position = local.to
      step.log(`position ${state.position}`)
      delete local.from
      delete local.to
      step.goto(0)
    },
  ],
})

const backup = {
  name: 'backup or replica',
  times: 1,
  act: (state) => {
    state.backup = { entry: state.entry, pending: state.pending, position: state.position }
  },
}

const restore = (onlyEntryNode) => ({
  name: `Redis goes back to it${onlyEntryNode ? ` (only the node with the entry)` : ''}`,
  times: 1,
  act: (state) => {
    if (!state.backup) return false
    state.entry = state.backup.entry
    state.pending = state.backup.pending
    if (!onlyEntryNode) state.position = state.backup.position
    state.backup = null
  },
})

const restartEmpty = {
  name: 'Redis restarts empty',
  times: 1,
  act: (state) => {
    state.entry = null
    state.pending = null
    state.position = null
  },
}

const followModel = (followers, faults, readerCount = 2) => ({
  init: warmState({ position: 1, backup: null }),
  processes: [
    reader('R1'),
    ...(readerCount > 1 ? [reader('R2')] : []),
    externalWriter('W1'),
    externalWriter('W2'),
    ...followers,
  ],
  faults,
  checkEnd: checkStaleEntry,
})

// Change 1 belongs to a transaction that can commit after the one with change 2. `variant.key` is the number of the
// change that affects the cached row. The follower's position has two parts: the numbers below `next` had been
// assigned, and those in `open` were not committed yet.
const outOfOrderCommitModel = (variant) => ({
  init: warmState({ next: 1, open: [], log: ['open', 'open'] }),
  processes: [
    reader('R'),
    ...[1, 2]
      .filter((number) => !(variant.never && number === 1))
      .map((number) => ({
        name: `T${number}`,
        steps: [
          (state, _local, step) => {
            state.log[number - 1] = 'done'
            if (number === variant.key) state.db++
            step.log(`commits change ${number}`)
            step.stop()
          },
        ],
      })),
    {
      name: 'F',
      steps: [
        (state, _local, step) => {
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
          step.log(`applies ${ids}; position ${state.next}, open: ${state.open}`)
          step.goto(0)
        },
      ],
    },
  ],
  checkEnd: checkStaleEntry,
})

export default [
  holds(
    'Redis restored, position stored by the script that invalidates',
    followModel([follower('F')], [backup, restore()]),
  ),
  fails(
    'control: position stored by a second command',
    ['end'],
    followModel([follower('F', { apart: true })], [backup, restore()], 1),
  ),
  fails(
    'control: the follower goes on from its own memory',
    ['end'],
    followModel([follower('F', { memory: true })], [backup, restore()], 1),
  ),
  holds('two followers at once, Redis restored', followModel([follower('F1'), follower('F2')], [backup, restore()], 1)),
  holds(
    'Redis emptied: reads the end of the log, then clears',
    followModel([follower('F1'), follower('F2')], [restartEmpty], 1),
  ),
  fails(
    'control: clears, then reads the end of the log',
    ['end'],
    followModel([follower('F', { clearFirst: true })], [restartEmpty], 1),
  ),
  fails(
    'limit: Redis Cluster, one node goes back, the position lies on another',
    ['end'],
    followModel([follower('F')], [backup, restore(true)], 1),
  ),
  holds('a transaction with a lower number commits later', outOfOrderCommitModel({ key: 1 })),
  holds('an open transaction delays no other change', outOfOrderCommitModel({ key: 2, never: true })),
  fails('control: the position is the highest number read', ['end'], outOfOrderCommitModel({ key: 1, byNumber: true })),
  fails(
    'control: changes wait for all older transactions',
    ['end'],
    outOfOrderCommitModel({ key: 2, never: true, wait: true }),
  ),
]
