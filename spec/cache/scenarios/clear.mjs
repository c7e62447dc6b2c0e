// `clear` must invalidate every entry without deleting each one. An entry is valid only in the epoch that it was loaded
// in, so `clear` begins a new epoch, and waits until no process trusts its copy of the old one.
import { checkStaleEntry, fails, holds, repeatSteps, slow, TRUST_TICKS, tick } from '../parts.mjs'

const trustsEpoch = (state) => state.copy && state.now - state.copy.sinceTick < TRUST_TICKS

// `epoch` is the epoch in Redis. `copy` is the process's copy of it, which the EPOCH steps refresh.
const clearModel = (variant = {}) => ({
  init: () => ({
    db: 1,
    now: 0,
    epoch: 1,
    lastEpoch: 1,
    copy: { epoch: 1, sinceTick: 0 },
    entry: variant.cold ? null : { version: 1, epoch: 1 },
  }),
  processes: [
    {
      name: 'EPOCH',
      steps: repeatSteps(2, [
        (state, local, step) => {
          local.sinceTick = state.now
          step.log('asks for the epoch')
        },
        (state, local, step) => {
          state.epoch ??= variant.restore ? state.copy.epoch : ++state.lastEpoch
          local.epoch = state.epoch
          step.log(`Redis answers ${local.epoch}`)
        },
        (state, local, step) => {
          state.copy = { epoch: local.epoch, sinceTick: variant.fromReply ? state.now : local.sinceTick }
          delete local.epoch
          delete local.sinceTick
          step.log(`uses epoch ${state.copy.epoch}`)
        },
      ]),
    },
    ...(variant.sharedLoad
      ? []
      : ['R1', 'R2'].map((name) => ({
          name,
          steps: [
            (state, local, step) => {
              if (!trustsEpoch(state)) return false
              step.beginRead()
              local.epoch = state.copy.epoch
              step.log(`starts with epoch ${local.epoch}`)
            },
            (state, local, step) => {
              if (state.entry?.epoch === local.epoch) {
                step.log('hit')
                return step.endRead(state.entry.version)
              }
              step.log('miss')
            },
            (state, local, step) => {
              local.loaded = state.db
              step.log(`database: v${local.loaded}`)
            },
            (state, local, step) => {
              const epoch = variant.stampLate ? state.copy.epoch : local.epoch
              state.entry = { version: local.loaded, epoch }
              step.log(`stores v${local.loaded}, epoch ${epoch}`)
              step.endRead(local.loaded)
            },
          ],
        }))),
    ...(variant.sharedLoad
      ? [
          {
            name: 'LEADER',
            steps: [
              (state, local, step) => {
                if (!trustsEpoch(state)) return false
                step.beginRead()
                local.epoch = state.copy.epoch
                state.flight = 'open'
                step.log(`may load, epoch ${local.epoch}`)
              },
              (state, local, step) => {
                local.loaded = state.db
                step.log(`database: v${local.loaded}`)
              },
              (state, local, step) => {
                state.flight = { version: local.loaded, epoch: local.epoch }
                state.entry = { version: local.loaded, epoch: local.epoch }
                step.log('stores: accepted, since clear() revokes nothing')
                step.endRead(local.loaded)
              },
            ],
          },
          {
            name: 'JOINER',
            steps: [
              (state, _local, step) => {
                if (state.flight !== 'open') return false
                step.beginRead()
                step.log('joins the flight')
              },
              (state, _local, step) => {
                if (!state.flight.version) return false
                if (variant.sharedLoad === 'checked') {
                  if (!trustsEpoch(state)) return false
                  if (state.copy.epoch !== state.flight.epoch) {
                    step.log('epoch has changed: loads again')
                    return step.endRead(state.db)
                  }
                }
                step.log('takes the result')
                step.endRead(state.flight.version)
              },
            ],
          },
        ]
      : []),
    {
      name: 'CLEAR',
      steps: [
        (state, local, step) => {
          local.written = ++state.db
          local.sinceTick = state.now
          step.log(`commits v${local.written}, calls clear()`)
        },
        (state, _local, step) => {
          state.epoch = ++state.lastEpoch
          step.log(`epoch ${state.epoch}`)
        },
        (state, local, step) => {
          if (!variant.fromSend) local.sinceTick = state.now
          step.log('Redis has answered')
        },
        (state, local, step) => {
          if (!variant.atOnce && state.now - local.sinceTick < TRUST_TICKS) return false
          step.endWrite(local.written)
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
  checkEnd: (state) =>
    state.entry?.epoch === state.epoch && state.processes.at(-1).done ? checkStaleEntry(state) : null,
})

export default [
  slow(holds('clear(), epoch evicted, frozen processes', clearModel({ evict: true }))),
  holds('clear(), nothing cached at first', clearModel({ cold: true })),
  fails('control: clear() returns at once', ['read'], clearModel({ atOnce: true })),
  fails('control: the second counts from the answer with the epoch', ['read'], clearModel({ fromReply: true })),
  fails('control: clear() counts its second from the request', ['read'], clearModel({ fromSend: true })),
  fails(
    'control: a value is stored with the epoch after its load',
    ['read', 'end'],
    clearModel({ cold: true, stampLate: true }),
  ),
  fails(
    'control: a process restores an evicted epoch from its copy',
    ['read', 'end'],
    clearModel({ evict: true, restore: true }),
  ),
  holds('callers share a load only if its epoch is still in use', clearModel({ sharedLoad: 'checked' })),
  fails('control: every accepted load is shared', ['read'], clearModel({ sharedLoad: 'all' })),
]
