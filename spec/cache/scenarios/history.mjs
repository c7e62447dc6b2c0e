// Redis can go back in time. The epoch is tied to the server's history, and a process that has moved begins a new one.
import { fails, holds, times } from '../parts.mjs'

/** The status script. `seen` is the history that the caller has seen before. */
function status(state, server, seen, variant) {
  const isForeign = !variant.noHistory && server.historyOfEpoch !== server.history
  const hasMoved = !variant.noMove && seen !== undefined && seen !== server.history
  if (isForeign || hasMoved) server.epoch = ++state.lastEpoch
  server.historyOfEpoch = server.history
  return server.epoch
}

const newServer = (history) => ({ history, historyOfEpoch: 'first', epoch: 1, entry: { version: 1, epoch: 1 } })

/** A process whose trust in its epoch never ends by time. It reads, and after a miss polls once more. */
const trustingReader = (name, variant) => ({
  name,
  steps: [
    (_state, _own, step) => step.beginRead(),
    ...times(2, [
      (state, own, step) => {
        own.entry = state.redis.entry
        step.say(own.entry ? `GET: v${own.entry.version}` : 'GET: miss')
      },
      (state, own, step) => {
        const checks = !variant.noBreaks && !(variant.firstOnly && own.hasPolled)
        if (checks && state.trusted.breaks !== state.breaks) {
          state.trusted = { epoch: status(state, state.redis, undefined, variant), breaks: state.breaks }
          step.say(`asks again: epoch ${state.trusted.epoch}`)
        }
        if (own.entry?.epoch === state.trusted.epoch) return step.endRead(own.entry.version)
        own.hasPolled = true
      },
    ]),
    (state, _own, step) => step.endRead(state.db),
  ],
})

const commit = (state, own, step) => {
  own.written = ++state.db
  step.say(`commits v${own.written}`)
}

const restart = (variant = {}) => ({
  init: () => ({ db: 1, lastEpoch: 1, breaks: 0, redis: newServer('first'), trusted: { epoch: 1, breaks: 0 } }),
  processes: [
    trustingReader('R1', variant),
    trustingReader('R2', variant),
    {
      name: 'W',
      steps: [
        commit,
        (state, own, step) => {
          state.redis.entry = null
          step.endWrite(own.written)
        },
      ],
    },
  ],
  faults: [
    {
      name: 'Redis restarts from its snapshot',
      times: 2,
      act: (state) => {
        state.redis = newServer(`restart ${++state.breaks}`)
      },
    },
  ],
})

/** The replica is promoted already. The writer is still on the old primary, and moves at any time. */
const failover = (variant = {}) => ({
  init: () => ({ db: 1, lastEpoch: 1, old: newServer('first'), next: newServer('promoted'), writerOn: 'old' }),
  processes: [
    {
      name: 'R',
      steps: [
        (state, own, step) => {
          own.epoch = status(state, state.next, undefined, variant)
          state.next.ticket = true
          step.say(`new primary: epoch ${own.epoch}, may load`)
        },
        (state, own, step) => {
          own.loaded = state.db
          step.say(`database: v${own.loaded}`)
        },
        (state, own, step) => {
          if (state.next.ticket) state.next.entry = { version: own.loaded, epoch: own.epoch }
          step.say(state.next.ticket ? `stores v${own.loaded}` : 'not stored')
        },
      ],
    },
    {
      name: 'W',
      steps: [
        commit,
        (state, own, step) => {
          const server = state[state.writerOn]
          own.seen = server.history
          server.entry = null
          server.ticket = false
          step.say(`invalidates on the ${state.writerOn} primary`)
        },
        (state, own, step) => {
          if (variant.exits) return step.stop()
          if (state.writerOn === 'old') return false
          step.say(`asks again: epoch ${status(state, state.next, own.seen, variant)}`)
        },
      ],
    },
    {
      name: 'SENTINEL',
      steps: [
        (state, _own, step) => {
          state.writerOn = 'next'
          step.say('demotes the old primary')
        },
      ],
    },
  ],
  checkEnd: ({ db, next: { entry, epoch } }) =>
    entry?.epoch === epoch && entry.version !== db ? `cache serves v${entry.version}, database has v${db}` : null,
})

export default [
  holds('Redis restarts from a snapshot, twice', restart()),
  fails('control: the epoch is restored with the data', ['read'], restart({ noHistory: true })),
  fails('control: the trust in an epoch outlives the connection', ['read'], restart({ noBreaks: true })),
  fails('control: a waiting read keeps the epoch of its start', ['read'], restart({ firstOnly: true })),
  holds('two primaries take writes, and the writer moves', failover()),
  fails('control: one new epoch for each server', ['end'], failover({ noMove: true })),
  fails('limit: the writer exits while it is on the old primary', ['end'], failover({ exits: true })),
]
