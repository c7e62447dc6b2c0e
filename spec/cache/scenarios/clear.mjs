// `clear` begins a new epoch, and waits until no process trusts the old one.
import { fails, holds, oldEntry, slow, TRUST_TICKS, tick, times } from '../parts.mjs'

const fresh = (state) => state.copy && state.now - state.copy.at < TRUST_TICKS

const epochs = (variant = {}) => ({
  init: () => ({
    db: 1,
    now: 0,
    epoch: 1,
    last: 1,
    copy: { epoch: 1, at: 0 },
    entry: variant.cold ? null : { version: 1, epoch: 1 },
  }),
  processes: [
    {
      name: 'EPOCH',
      steps: times(2, [
        (state, own, step) => {
          own.at = state.now
          step.say('asks for the epoch')
        },
        (state, own, step) => {
          state.epoch ??= variant.restore ? state.copy.epoch : ++state.last
          own.epoch = state.epoch
          step.say(`Redis answers ${own.epoch}`)
        },
        (state, own, step) => {
          state.copy = { epoch: own.epoch, at: variant.fromReply ? state.now : own.at }
          delete own.epoch
          delete own.at
          step.say(`uses epoch ${state.copy.epoch}`)
        },
      ]),
    },
    ...(variant.sharedLoad
      ? []
      : ['R1', 'R2'].map((name) => ({
          name,
          steps: [
            (state, own, step) => {
              if (!fresh(state)) return false
              step.beginRead()
              own.epoch = state.copy.epoch
              step.say(`starts with epoch ${own.epoch}`)
            },
            (state, own, step) => {
              if (state.entry?.epoch === own.epoch) {
                step.say('hit')
                return step.endRead(state.entry.version)
              }
              step.say('miss')
            },
            (state, own, step) => {
              own.loaded = state.db
              step.say(`database: v${own.loaded}`)
            },
            (state, own, step) => {
              const epoch = variant.stampLate ? state.copy.epoch : own.epoch
              state.entry = { version: own.loaded, epoch }
              step.say(`stores v${own.loaded}, epoch ${epoch}`)
              step.endRead(own.loaded)
            },
          ],
        }))),
    ...(variant.sharedLoad
      ? [
          {
            name: 'LEADER',
            steps: [
              (state, own, step) => {
                if (!fresh(state)) return false
                step.beginRead()
                own.epoch = state.copy.epoch
                state.flight = 'open'
                step.say(`may load, epoch ${own.epoch}`)
              },
              (state, own, step) => {
                own.loaded = state.db
                step.say(`database: v${own.loaded}`)
              },
              (state, own, step) => {
                state.flight = { version: own.loaded, epoch: own.epoch }
                state.entry = { version: own.loaded, epoch: own.epoch }
                step.say('stores: accepted, since clear() revokes nothing')
                step.endRead(own.loaded)
              },
            ],
          },
          {
            name: 'JOINER',
            steps: [
              (state, _own, step) => {
                if (state.flight !== 'open') return false
                step.beginRead()
                step.say('joins the flight')
              },
              (state, _own, step) => {
                if (!state.flight.version) return false
                if (variant.sharedLoad === 'checked') {
                  if (!fresh(state)) return false
                  if (state.copy.epoch !== state.flight.epoch) {
                    step.say('epoch has changed: loads again')
                    return step.endRead(state.db)
                  }
                }
                step.say('takes the result')
                step.endRead(state.flight.version)
              },
            ],
          },
        ]
      : []),
    {
      name: 'CLEAR',
      steps: [
        (state, own, step) => {
          own.written = ++state.db
          own.at = state.now
          step.say(`commits v${own.written}, calls clear()`)
        },
        (state, _own, step) => {
          state.epoch = ++state.last
          step.say(`epoch ${state.epoch}`)
        },
        (state, own, step) => {
          if (!variant.fromSend) own.at = state.now
          step.say('Redis has answered')
        },
        (state, own, step) => {
          if (!variant.atOnce && state.now - own.at < TRUST_TICKS) return false
          step.endWrite(own.written)
        },
      ],
    },
  ],
  faults: [
    tick(3),
    ...(variant.evict
      ? [
          {
            name: 'Redis evicts the epoch',
            times: 1,
            act: (state) => {
              if (!state.epoch) return false
              state.epoch = null
            },
          },
        ]
      : []),
  ],
  checkEnd: (state) => (state.entry?.epoch === state.epoch && state.processes.at(-1).done ? oldEntry(state) : null),
})

export default [
  slow(holds('clear(), epoch evicted, frozen processes', epochs({ evict: true }))),
  holds('clear(), nothing cached at first', epochs({ cold: true })),
  fails('control: clear() returns at once', ['read'], epochs({ atOnce: true })),
  fails('control: the second counts from the answer with the epoch', ['read'], epochs({ fromReply: true })),
  fails('control: clear() counts its second from the request', ['read'], epochs({ fromSend: true })),
  fails(
    'control: a value is stored with the epoch after its load',
    ['read', 'end'],
    epochs({ cold: true, stampLate: true }),
  ),
  fails(
    'control: a process restores an evicted epoch from its copy',
    ['read', 'end'],
    epochs({ evict: true, restore: true }),
  ),
  holds('callers share a load only if its epoch is still in use', epochs({ sharedLoad: 'checked' })),
  fails('control: every accepted load is shared', ['read'], epochs({ sharedLoad: 'all' })),
]
