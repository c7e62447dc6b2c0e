// With 'eventual', a process keeps copies in its memory, and the messages that invalidate them can be lost. So Redis
// numbers the invalidations, and the process polls that number and drops its copies when it finds a gap.
import { fails, holds, isSameCount, repeatSteps, slow, TRUST_TICKS, tick } from '../parts.mjs'

// `sequence` counts invalidations, and `messages` are on their way to the process. `received` is the last number that
// it has seen, and `confirmedAt` is when its copy was last known to be valid. `generation` counts how often it has
// dropped its copy, so that a read can detect an invalidation that arrived while it was loading.
const eventualModel = (variant = {}) => {
  const dropCopy = (state) => {
    state.copy = null
    if (!variant.keepOvertaken) state.generation++
  }
  return {
    init: () => ({
      db: 1,
      now: 0,
      sequence: [1, 0],
      series: 1,
      messages: [],
      received: [1, 0],
      confirmedAt: 0,
      copy: variant.warm ? 1 : null,
      generation: 0,
      entry: { version: 1 },
    }),
    processes: [
      {
        name: 'POLL',
        steps: repeatSteps(
          2,
          variant.push
            ? [
                (state, _local, step) => {
                  state.messages.push({ heartbeat: [...state.sequence] })
                  step.log('heartbeat published')
                },
              ]
            : [
                (state, local, step) => {
                  local.sinceTick = state.now
                  step.log('asks for the number')
                },
                (state, local, step) => {
                  state.sequence ??= [++state.series, 0]
                  local.number = [...state.sequence]
                  step.log(`Redis answers ${local.number}`)
                },
                (state, local, step) => {
                  const isUpToDate = state.received[0] === local.number[0] && state.received[1] >= local.number[1]
                  if (!isUpToDate && variant.awaitMessages && state.messages.length) return false
                  if (!isUpToDate && !variant.noNumber) {
                    dropCopy(state)
                    state.received = local.number
                  }
                  state.confirmedAt = local.sinceTick
                  delete local.number
                  delete local.sinceTick
                  step.log(isUpToDate ? 'no message is missing' : 'gap: drops all copies')
                },
              ],
        ),
      },
      {
        name: 'MESSAGES',
        steps: repeatSteps(variant.push ? 3 : variant.other ? 2 : 1, [
          (state, _local, step) => {
            const message = state.messages.shift()
            if (!message) return false
            if (message.heartbeat) {
              if (isSameCount(message.heartbeat, state.received)) state.confirmedAt = state.now
              step.log('receives a heartbeat')
              return
            }
            const isAlreadySeen = message.number[0] === state.received[0] && message.number[1] <= state.received[1]
            const isNextInOrder = message.number[0] === state.received[0] && message.number[1] === state.received[1] + 1
            if (!message.other || (!isAlreadySeen && !isNextInOrder && !variant.skipGaps)) dropCopy(state)
            if (!isAlreadySeen) state.received = message.number
            step.log(
              `receives invalidation ${message.number}${message.other ? ' of another key' : ''}${isAlreadySeen || isNextInOrder ? '' : ': gap'}`,
            )
          },
        ]),
      },
      ...(variant.evict || variant.other ? ['R1'] : ['R1', 'R2']).map((name) => ({
        name,
        steps: [
          (_state, _local, step) => {
            step.beginRead()
            step.log('starts')
          },
          (state, local, step) => {
            if (state.copy && state.now - state.confirmedAt < TRUST_TICKS) {
              step.log('copy')
              return step.endRead(state.copy)
            }
            local.generation = state.generation
            step.log('no valid copy')
          },
          (state, local, step) => {
            state.entry ??= { version: state.db }
            local.loaded = state.entry.version
            step.log(`Redis: v${local.loaded}`)
          },
          (state, local, step) => {
            const canKeep = local.generation === state.generation
            if (canKeep) state.copy = local.loaded
            step.log(canKeep ? 'keeps a copy' : 'invalidated meanwhile: no copy')
            step.endRead(local.loaded)
          },
        ],
      })),
      {
        name: 'W',
        steps: [
          (state, local, step) => {
            local.written = ++state.db
            step.log(`commits v${local.written}`)
          },
          ...(variant.apart === 'value first'
            ? [
                (state, _local, step) => {
                  state.entry = null
                  step.log('deletes the value')
                },
              ]
            : []),
          (state, local, step) => {
            if (!variant.apart) state.entry = null
            state.sequence ??= [++state.series, 0]
            state.sequence[1]++
            state.messages.push({ number: [...state.sequence] })
            local.sinceTick = state.now
            step.log(`invalidate ${state.sequence}`)
          },
          ...(variant.apart === 'number first'
            ? [
                (state, local, step) => {
                  state.entry = null
                  local.sinceTick = state.now
                  step.log('deletes the value')
                },
              ]
            : []),
          (state, local, step) => {
            if (variant.own) {
              if (variant.own === 'drops') dropCopy(state)
              step.log('its own copies')
              return step.endWrite(local.written)
            }
            if (state.now - local.sinceTick < (variant.bound ?? TRUST_TICKS)) return false
            step.log('the promised time is over')
            step.endWrite(local.written)
          },
        ],
      },
      ...(variant.other
        ? [
            {
              name: 'W2',
              steps: [
                (state, _local, step) => {
                  if (!state.sequence || state.sequence[1] === 0) return false
                  state.sequence[1]++
                  state.messages.push({ number: [...state.sequence], other: true })
                  step.log(`invalidates another key ${state.sequence}`)
                  step.stop()
                },
              ],
            },
          ]
        : []),
    ],
    faults: [
      tick(variant.own ? 1 : 3),
      ...(variant.push
        ? []
        : [
            {
              name: 'a message is lost',
              times: 1,
              act: (state) => {
                if (!state.messages.length) return false
                state.messages.shift()
              },
            },
          ]),
      ...(variant.evict
        ? [
            {
              name: 'Redis evicts the number',
              times: 1,
              act: (state) => {
                if (!state.sequence) return false
                state.sequence = null
              },
            },
          ]
        : []),
    ],
  }
}

// Redis evicts the sequence number, and then the message of the next invalidation is lost.
const evictedNumberModel = (variant) => ({
  init: () => ({ db: 1, sequence: [1, 1], series: 1, received: [1, 1], copy: 1 }),
  processes: [
    {
      name: 'W',
      steps: [
        (state, _local, step) => {
          state.sequence = null
          step.log('Redis evicts the number')
        },
        (state, _local, step) => {
          state.db++
          state.sequence = [variant.restart ? 1 : ++state.series, 1]
          step.log(`commits v2, invalidate ${state.sequence}, message lost`)
        },
        (state, _local, step) => {
          if (!isSameCount(state.sequence, state.received)) state.copy = null
          step.log(`the process compares ${state.sequence} with ${state.received}`)
        },
      ],
    },
  ],
  checkEnd: (state) => (state.copy && state.copy !== state.db ? `copy v${state.copy} looks valid` : null),
})

export default [
  slow(holds('copies, lost messages, frozen process', eventualModel())),
  slow(
    holds('an answer that overtakes its messages waits for them', eventualModel({ warm: true, awaitMessages: true })),
  ),
  holds('copies, number evicted', eventualModel({ warm: true, evict: true })),
  fails(
    'control: heartbeats are published, their age counts from their arrival',
    ['read'],
    eventualModel({ warm: true, push: true }),
  ),
  fails('control: numbers are not compared', ['read'], eventualModel({ warm: true, noNumber: true })),
  fails('control: a copy is kept although a message came meanwhile', ['read'], eventualModel({ keepOvertaken: true })),
  fails(
    'control: the bound is not stated too high (one tick less)',
    ['read'],
    eventualModel({ warm: true, bound: TRUST_TICKS - 1 }),
  ),
  slow(holds('a later message does not hide a lost one', eventualModel({ warm: true, other: true }))),
  fails(
    'control: only the highest number counts',
    ['read'],
    eventualModel({ warm: true, other: true, skipGaps: true }),
  ),
  holds(
    'the process that writes drops its own copies before the call returns',
    eventualModel({ warm: true, own: 'drops' }),
  ),
  fails(
    'control: the writer waits for the message like the others',
    ['read'],
    eventualModel({ warm: true, own: 'waits' }),
  ),
  slow(
    holds(
      'Redis Cluster: two commands, first the value is deleted, then the number grows',
      eventualModel({ warm: true, apart: 'value first' }),
    ),
  ),
  fails(
    'control: first the number grows, then the value is deleted',
    ['read'],
    eventualModel({ warm: true, apart: 'number first' }),
  ),
  holds('an evicted number starts at a random value', evictedNumberModel({})),
  fails('control: an evicted number starts at 0 again', ['end'], evictedNumberModel({ restart: true })),
]
