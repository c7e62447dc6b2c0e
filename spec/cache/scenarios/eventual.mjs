// With 'eventual', a process keeps copies in its memory, and the messages that invalidate them can be lost.
import { fails, holds, isSameCount, slow, TRUST_TICKS, tick, times } from '../parts.mjs'

// `sequence` counts invalidations, and `messages` are on their way to the process. `received` is the last number that
// it has seen, and `confirmedAt` is when its copy was last known to be valid.
const eventual = (variant = {}) => {
  const drop = (state) => {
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
        steps: times(
          2,
          variant.push
            ? [
                (state, _own, step) => {
                  state.messages.push({ heartbeat: [...state.sequence] })
                  step.say('heartbeat published')
                },
              ]
            : [
                (state, own, step) => {
                  own.at = state.now
                  step.say('asks for the number')
                },
                (state, own, step) => {
                  state.sequence ??= [++state.series, 0]
                  own.number = [...state.sequence]
                  step.say(`Redis answers ${own.number}`)
                },
                (state, own, step) => {
                  const known = state.received[0] === own.number[0] && state.received[1] >= own.number[1]
                  if (!known && variant.awaitMessages && state.messages.length) return false
                  if (!known && !variant.noNumber) {
                    drop(state)
                    state.received = own.number
                  }
                  state.confirmedAt = own.at
                  delete own.number
                  delete own.at
                  step.say(known ? 'no message is missing' : 'gap: drops all copies')
                },
              ],
        ),
      },
      {
        name: 'MESSAGES',
        steps: times(variant.push ? 3 : variant.other ? 2 : 1, [
          (state, _own, step) => {
            const message = state.messages.shift()
            if (!message) return false
            if (message.heartbeat) {
              if (isSameCount(message.heartbeat, state.received)) state.confirmedAt = state.now
              step.say('receives a heartbeat')
              return
            }
            const late = message.number[0] === state.received[0] && message.number[1] <= state.received[1]
            const next = message.number[0] === state.received[0] && message.number[1] === state.received[1] + 1
            if (!message.other || (!late && !next && !variant.skipGaps)) drop(state)
            if (!late) state.received = message.number
            step.say(
              `receives invalidation ${message.number}${message.other ? ' of another key' : ''}${late || next ? '' : ': gap'}`,
            )
          },
        ]),
      },
      ...(variant.evict || variant.other ? ['R1'] : ['R1', 'R2']).map((name) => ({
        name,
        steps: [
          (_state, _own, step) => {
            step.beginRead()
            step.say('starts')
          },
          (state, own, step) => {
            if (state.copy && state.now - state.confirmedAt < TRUST_TICKS) {
              step.say('copy')
              return step.endRead(state.copy)
            }
            own.generation = state.generation
            step.say('no valid copy')
          },
          (state, own, step) => {
            state.entry ??= { version: state.db }
            own.loaded = state.entry.version
            step.say(`Redis: v${own.loaded}`)
          },
          (state, own, step) => {
            const keep = own.generation === state.generation
            if (keep) state.copy = own.loaded
            step.say(keep ? 'keeps a copy' : 'invalidated meanwhile: no copy')
            step.endRead(own.loaded)
          },
        ],
      })),
      {
        name: 'W',
        steps: [
          (state, own, step) => {
            own.written = ++state.db
            step.say(`commits v${own.written}`)
          },
          ...(variant.apart === 'value first'
            ? [
                (state, _own, step) => {
                  state.entry = null
                  step.say('deletes the value')
                },
              ]
            : []),
          (state, own, step) => {
            if (!variant.apart) state.entry = null
            state.sequence ??= [++state.series, 0]
            state.sequence[1]++
            state.messages.push({ number: [...state.sequence] })
            own.at = state.now
            step.say(`invalidate ${state.sequence}`)
          },
          ...(variant.apart === 'number first'
            ? [
                (state, own, step) => {
                  state.entry = null
                  own.at = state.now
                  step.say('deletes the value')
                },
              ]
            : []),
          (state, own, step) => {
            if (variant.own) {
              if (variant.own === 'drops') drop(state)
              step.say('its own copies')
              return step.endWrite(own.written)
            }
            if (state.now - own.at < (variant.bound ?? TRUST_TICKS)) return false
            step.say('the promised time is over')
            step.endWrite(own.written)
          },
        ],
      },
      ...(variant.other
        ? [
            {
              name: 'W2',
              steps: [
                (state, _own, step) => {
                  if (!state.sequence || state.sequence[1] === 0) return false
                  state.sequence[1]++
                  state.messages.push({ number: [...state.sequence], other: true })
                  step.say(`invalidates another key ${state.sequence}`)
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

// An invalidation after the number was evicted; its message is lost.
const evictedNumber = (variant) => ({
  init: () => ({ db: 1, sequence: [1, 1], series: 1, received: [1, 1], copy: 1 }),
  processes: [
    {
      name: 'W',
      steps: [
        (state, _own, step) => {
          state.sequence = null
          step.say('Redis evicts the number')
        },
        (state, _own, step) => {
          state.db++
          state.sequence = [variant.restart ? 1 : ++state.series, 1]
          step.say(`commits v2, invalidate ${state.sequence}, message lost`)
        },
        (state, _own, step) => {
          if (!isSameCount(state.sequence, state.received)) state.copy = null
          step.say(`the process compares ${state.sequence} with ${state.received}`)
        },
      ],
    },
  ],
  checkEnd: (state) => (state.copy && state.copy !== state.db ? `copy v${state.copy} looks valid` : null),
})

export default [
  slow(holds('copies, lost messages, frozen process', eventual())),
  slow(holds('an answer that overtakes its messages waits for them', eventual({ warm: true, awaitMessages: true }))),
  holds('copies, number evicted', eventual({ warm: true, evict: true })),
  fails(
    'control: heartbeats are published, their age counts from their arrival',
    ['read'],
    eventual({ warm: true, push: true }),
  ),
  fails('control: numbers are not compared', ['read'], eventual({ warm: true, noNumber: true })),
  fails('control: a copy is kept although a message came meanwhile', ['read'], eventual({ keepOvertaken: true })),
  fails(
    'control: the bound is not stated too high (one tick less)',
    ['read'],
    eventual({ warm: true, bound: TRUST_TICKS - 1 }),
  ),
  slow(holds('a later message does not hide a lost one', eventual({ warm: true, other: true }))),
  fails('control: only the highest number counts', ['read'], eventual({ warm: true, other: true, skipGaps: true })),
  holds('the process that writes drops its own copies before the call returns', eventual({ warm: true, own: 'drops' })),
  fails('control: the writer waits for the message like the others', ['read'], eventual({ warm: true, own: 'waits' })),
  slow(
    holds(
      'Redis Cluster: two commands, first the value is deleted, then the number grows',
      eventual({ warm: true, apart: 'value first' }),
    ),
  ),
  fails(
    'control: first the number grows, then the value is deleted',
    ['read'],
    eventual({ warm: true, apart: 'number first' }),
  ),
  holds('an evicted number starts at a random value', evictedNumber({})),
  fails('control: an evicted number starts at 0 again', ['end'], evictedNumber({ restart: true })),
]
