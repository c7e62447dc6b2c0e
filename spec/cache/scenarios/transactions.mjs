// `cache.transaction` invalidates after the commit, also if its outcome is unknown.
import { evictState, fails, holds, oldEntry, reader, warm } from '../parts.mjs'

const transaction = (variant = {}) => ({
  name: 'T',
  canCrash: variant.canCrash,
  steps: [
    ...(variant.early
      ? [
          (state, _own, step) => {
            state.entry = null
            state.pending = null
            step.say('invalidates before the commit')
          },
        ]
      : []),
    (state, own, step) => {
      own.written = ++state.db
      step.say(`commits v${own.written}`)
    },
    ...(variant.nested
      ? [
          (state, own, step) => {
            if (variant.nested === 'each') {
              state.entry = null
              state.pending = null
            }
            step.say('inner call returns')
            step.promise(own.written)
          },
          (_state, _own, step) => {
            step.say('the outer one works on')
          },
        ]
      : []),
    ...(variant.early
      ? []
      : [
          (state, _own, step) => {
            state.entry = null
            state.pending = null
            step.say('invalidates after the commit')
          },
        ]),
    (_state, own, step) => step.endWrite(own.written),
  ],
})

const lateCommit = (variant) => ({
  init: warm({ commitUnderWay: null }),
  processes: [
    reader('R1'),
    reader('R2'),
    {
      name: 'T',
      steps: [
        (state, _own, step) => {
          state.commitUnderWay = 'sent'
          step.say('COMMIT sent, connection lost')
        },
        (state, _own, step) => {
          state.entry = null
          state.pending = null
          step.say('invalidates')
        },
        ...(variant.once
          ? []
          : [
              (state, _own, step) => {
                if (state.commitUnderWay && !variant.slow) return false
                state.entry = null
                state.pending = null
                step.say('invalidates once more, 10 s later')
              },
            ]),
      ],
    },
    {
      name: 'DATABASE',
      steps: [
        (state, _own, step) => {
          if (!state.commitUnderWay) return false
          state.commitUnderWay = null
          state.db++
          step.say(`the commit lands: v${state.db}`)
        },
      ],
    },
  ],
  checkEnd: oldEntry,
})

export default [
  holds('invalidation after the commit, readers at any time', {
    init: warm(),
    processes: [reader('R1'), reader('R2'), reader('R3'), transaction()],
    faults: [evictState],
    checkEnd: oldEntry,
  }),
  fails('control: invalidation inside the transaction', ['read', 'end'], {
    init: warm(),
    processes: [reader('R1'), reader('R2'), transaction({ early: true })],
    checkEnd: oldEntry,
  }),
  holds('nested call with a transaction of its own: each call invalidates when it ends', {
    init: warm(),
    processes: [reader('R1'), reader('R2'), transaction({ nested: 'each' })],
    checkEnd: oldEntry,
  }),
  fails('control: only the outermost call invalidates', ['read'], {
    init: warm(),
    processes: [reader('R1'), reader('R2'), transaction({ nested: 'outermost' })],
    checkEnd: oldEntry,
  }),
  holds('commit unknown, lands within 10 s', lateCommit({})),
  fails('control: invalidated only once', ['end'], lateCommit({ once: true })),
  fails('limit: commit lands after more than 10 s: old until ttlMs', ['end'], lateCommit({ slow: true })),
]
