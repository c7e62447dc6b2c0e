// Redis can lose invalidations when it restarts from a snapshot or fails over to a replica. So the epoch is tied to the
// server's history, and a process that has moved to a server with another history begins a new epoch.
import { fails, holds, repeatSteps } from '../parts.mjs'

/** Models the status script, which returns the epoch. `seenHistory` is the history that the caller saw last. */
function runStatusScript(state, server, seenHistory, variant) {
  const isForeign = !variant.noHistory && server.historyOfEpoch !== server.history
  const hasMoved = !variant.noMove && seenHistory !== undefined && seenHistory !== server.history
  if (isForeign || hasMoved) server.epoch = ++state.lastEpoch
  server.historyOfEpoch = server.history
  return server.epoch
}

const newServer = (history) => ({ history, historyOfEpoch: 'first', epoch: 1, entry: { version: 1, epoch: 1 } })

/** A process whose trust in its epoch never expires. It reads, and after a miss polls once more. */
const trustingReader = (name, variant) => ({
  name,
  steps: [
    (_state, _local, step) => step.beginRead(),
    ...repeatSteps(2, [
      (state, local, step) => {
        local.entry = state.redis.entry
        step.log(local.entry ? `GET: v${local.entry.version}` : 'GET: miss')
      },
      (state, local, step) => {
        const checksConnection = !variant.noBreaks && !(variant.firstOnly && local.hasPolled)
        if (checksConnection && state.trusted.disconnects !== state.disconnects) {
          state.trusted = {
            epoch: runStatusScript(state, state.redis, undefined, variant),
            disconnects: state.disconnects,
          }
          step.log(`asks again: epoch ${state.trusted.epoch}`)
        }
        if (local.entry?.epoch === state.trusted.epoch) return step.endRead(local.entry.version)
        local.hasPolled = true
      },
    ]),
    (state, _local, step) => step.endRead(state.db),
  ],
})

const commit = (state, local, step) => {
  local.written = ++state.db
  step.log(`commits v${local.written}`)
}

const restartModel = (variant = {}) => ({
  init: () => ({
    db: 1,
    lastEpoch: 1,
    disconnects: 0,
    redis: newServer('first'),
    trusted: { epoch: 1, disconnects: 0 },
  }),
  processes: [
    trustingReader('R1', variant),
    trustingReader('R2', variant),
    {
      name: 'W',
      steps: [
        commit,
        (state, local, step) => {
          state.redis.entry = null
          step.endWrite(local.written)
        },
      ],
    },
  ],
  faults: [
    {
      name: 'Redis restarts from its snapshot',
      times: 2,
      act: (state) => {
        state.redis = newServer(`restart ${++state.disconnects}`)
      },
    },
  ],
})

/** The replica has already been promoted. The writer is still on the old primary, and can move at any time. */
const failoverModel = (variant = {}) => ({
  init: () => ({ db: 1, lastEpoch: 1, old: newServer('first'), next: newServer('promoted'), writerOn: 'old' }),
  processes: [
    {
      name: 'R',
      steps: [
        (state, local, step) => {
          local.epoch = runStatusScript(state, state.next, undefined, variant)
          state.next.ticket = true
          step.log(`new primary: epoch ${local.epoch}, may load`)
        },
        (state, local, step) => {
          local.loaded = state.db
          step.log(`database: v${local.loaded}`)
        },
        (state, local, step) => {
          if (state.next.ticket) state.next.entry = { version: local.loaded, epoch: local.epoch }
          step.log(state.next.ticket ? `stores v${local.loaded}` : 'not stored')
        },
      ],
    },
    {
      name: 'W',
      steps: [
        commit,
        (state, local, step) => {
          const server = state[state.writerOn]
          local.seen = server.history
          server.entry = null
          server.ticket = false
          step.log(`invalidates on the ${state.writerOn} primary`)
        },
        (state, local, step) => {
          if (variant.exits) return step.stop()
          if (state.writerOn === 'old') return false
          step.log(`asks again: epoch ${runStatusScript(state, state.next, local.seen, variant)}`)
        },
      ],
    },
    {
      name: 'SENTINEL',
      steps: [
        (state, _local, step) => {
          state.writerOn = 'next'
          step.log('demotes the old primary')
        },
      ],
    },
  ],
  checkEnd: ({ db, next: { entry, epoch } }) =>
    entry?.epoch === epoch && entry.version !== db ? `cache serves v${entry.version}, database has v${db}` : null,
})

export default [
  holds('Redis restarts from a snapshot, twice', restartModel()),
  fails('control: the epoch is restored with the data', ['read'], restartModel({ noHistory: true })),
  fails('control: the trust in an epoch outlives the connection', ['read'], restartModel({ noBreaks: true })),
  fails('control: a waiting read keeps the epoch of its start', ['read'], restartModel({ firstOnly: true })),
  holds('two primaries take writes, and the writer moves', failoverModel()),
  fails('control: one new epoch for each server', ['end'], failoverModel({ noMove: true })),
  fails('limit: the writer exits while it is on the old primary', ['end'], failoverModel({ exits: true })),
]
