// A reader could cache the old row again between an invalidation and the commit. So `cache.transaction` invalidates
// after the commit, even if the commit's outcome is unknown.
import { checkStaleEntry, evictState, fails, holds, reader, warmState } from '../parts.mjs'

const transaction = (variant = {}) => ({
  name: 'T',
  canCrash: variant.canCrash,
  steps: [
    ...(variant.early
      ? [
          (state, _local, step) => {
            state.entry = null
            state.pending = null
            step.log('invalidates before the commit')
          },
        ]
      : []),
    (state, local, step) => {
      local.written = ++state.db
      step.log(`commits v${local.written}`)
    },
    ...(variant.nested
      ? [
          (state, local, step) => {
            if (variant.nested === 'each') {
              state.entry = null
              state.pending = null
            }
            step.log('inner call returns')
            step.promise(local.written)
          },
          (_state, _local, step) => {
            step.log('the outer one works on')
          },
        ]
      : []),
    ...(variant.early
      ? []
      : [
          (state, _local, step) => {
            state.entry = null
            state.pending = null
            step.log('invalidates after the commit')
          },
        ]),
    (_state, local, step) => step.endWrite(local.written),
  ],
})

// The connection breaks during COMMIT, so the commit can take effect after the first invalidation.
const lateCommitModel = (variant) => ({
  init: warmState({ commitUnderWay: null }),
  processes: [
    reader('R1'),
    reader('R2'),
    {
      name: 'T',
      steps: [
        (state, _local, step) => {
          state.commitUnderWay = 'sent'
          step.log('COMMIT sent, connection lost')
        },
        (state, _local, step) => {
          state.entry = null
          state.pending = null
          step.log('invalidates')
        },
        ...(variant.once
          ? []
          : [
              (state, _local, step) => {
                if (state.commitUnderWay && !variant.slow) return false
                state.entry = null
                state.pending = null
                step.log('invalidates once more, 10 s later')
              },
            ]),
      ],
    },
    {
      name: 'DATABASE',
      steps: [
        (state, _local, step) => {
          if (!state.commitUnderWay) return false
          state.commitUnderWay = null
          state.db++
          step.log(`the commit lands: v${state.db}`)
        },
      ],
    },
  ],
  checkEnd: checkStaleEntry,
})

export default [
  holds('invalidation after the commit, readers at any time', {
    init: warmState(),
    processes: [reader('R1'), reader('R2'), reader('R3'), transaction()],
    faults: [evictState],
    checkEnd: checkStaleEntry,
  }),
  fails('control: invalidation inside the transaction', ['read', 'end'], {
    init: warmState(),
    processes: [reader('R1'), reader('R2'), transaction({ early: true })],
    checkEnd: checkStaleEntry,
  }),
  holds('nested call with a transaction of its own: each call invalidates when it ends', {
    init: warmState(),
    processes: [reader('R1'), reader('R2'), transaction({ nested: 'each' })],
    checkEnd: checkStaleEntry,
  }),
  fails('control: only the outermost call invalidates', ['read'], {
    init: warmState(),
    processes: [reader('R1'), reader('R2'), transaction({ nested: 'outermost' })],
    checkEnd: checkStaleEntry,
  }),
  holds('commit unknown, lands within 10 s', lateCommitModel({})),
  fails('control: invalidated only once', ['end'], lateCommitModel({ once: true })),
  fails('limit: commit lands after more than 10 s: old until ttlMs', ['end'], lateCommitModel({ slow: true })),
]
