// Tags come from the loaded value, so they are compared with the counter of all tags from before the load.
import { fails, holds, initial, isSameCount, oldEntry, slow, times } from '../parts.mjs'

const counter = (state, variant) => {
  state.tagCounter ??= variant.restart ? [0, 0] : [++state.series, 0]
  return state.tagCounter
}

/** Whether the store remembers each invalidation after `since`, and all of them were of other tags. */
function onlyOthersSince(state, since, variant) {
  const [series, last] = state.tagCounter
  if (series !== since[0] || last < since[1]) return false
  for (let number = since[1] + 1; number <= last; number++) {
    const recent = state.recent?.[`${series}.${number}`] ?? (variant.trustForgotten ? 'other' : undefined)
    if (recent !== 'other') return false
  }
  return true
}

function countInvalidation(state, tag, variant) {
  const now = counter(state, variant)
  now[1]++
  if (variant.remembers) state.recent = { ...state.recent, [now.join('.')]: tag }
}

const tagReader = (name, variant = {}) => ({
  name,
  steps: [
    (state, own, step) => {
      step.beginRead()
      own.entry = state.entry
      step.say(own.entry ? `GET: v${own.entry.version}` : 'GET: miss')
    },
    (state, own, step) => {
      const entry = own.entry
      delete own.entry
      if (entry && (isSameCount(entry.tag, state.tag) || (variant.nullTag && !entry.tag && !state.tag))) {
        step.say('tag unchanged: hit')
        return step.endRead(entry.version)
      }
      own.counterBefore = [...counter(state, variant)]
      step.say(`miss, counter ${own.counterBefore}`)
    },
    (state, own, step) => {
      own.loaded = state.db
      step.say(`database: v${own.loaded}`)
    },
    (state, own, step) => {
      // A separate command reads the tag and the counter.
      const now = counter(state, variant)
      if (variant.naive) {
        state.tag ??= [...now]
        own.tag = state.tag
        step.say(`tag ${own.tag}, not compared`)
        return
      }
      if (isSameCount(now, own.counterBefore)) {
        if (!variant.nullTag) state.tag ??= [...now]
        own.tag = state.tag ?? null
        step.say(`counter unchanged, tag ${own.tag}`)
        return
      }
      if (!state.tag && onlyOthersSince(state, own.counterBefore, variant)) state.tag = [...own.counterBefore]
      if (!state.tag) {
        state.tag = [...now]
        if (!variant.acceptMissing) {
          step.say('tag is missing: refused')
          return step.endRead(own.loaded)
        }
        own.tag = state.tag
        return
      }
      const older =
        (now[0] === own.counterBefore[0] || variant.restart) &&
        (state.tag[0] !== now[0] || state.tag[1] <= own.counterBefore[1])
      if (!older) {
        step.say(`tag ${state.tag} is newer: refused`)
        return step.endRead(own.loaded)
      }
      own.tag = state.tag
      step.say(`tag ${own.tag} is older`)
    },
    (state, own, step) => {
      state.entry = { version: own.loaded, tag: own.tag }
      step.say(`stores v${own.loaded} with tag ${own.tag}`)
      step.endRead(own.loaded)
    },
  ],
})

const invalidateTag = (state, variant) => {
  countInvalidation(state, 'own', variant)
  if (state.tag) state.tag = [...state.tagCounter]
}

const tagWriter = (name, variant = {}) => ({
  name,
  steps: [
    (state, own, step) => {
      own.written = ++state.db
      step.say(`commits v${own.written}`)
    },
    (state, _own, step) => {
      invalidateTag(state, variant)
      step.say(`invalidateTag: ${state.tag}`)
    },
    (_state, own, step) => step.endWrite(own.written),
  ],
})

const tags = (variant, count = 2) => ({
  init: initial({ tagCounter: [1, 0], tag: null, series: 1 }),
  processes: [...['R1', 'R2', 'R3'].slice(0, count).map((name) => tagReader(name, variant)), tagWriter('W', variant)],
  faults: [
    {
      name: 'another tag is invalidated',
      times: 1,
      act: (state) => {
        countInvalidation(state, 'other', variant)
      },
    },
    {
      name: 'Redis forgets the recent invalidations',
      times: 1,
      act: (state) => {
        if (!state.recent) return false
        delete state.recent
      },
    },
    {
      name: 'Redis evicts the counter',
      times: 1,
      act: (state) => {
        if (!state.tagCounter) return false
        state.tagCounter = null
      },
    },
    {
      name: 'Redis evicts the tag',
      times: 2,
      act: (state) => {
        if (!state.tag) return false
        state.tag = null
      },
    },
  ],
  checkEnd: (state) =>
    state.entry && (isSameCount(state.entry.tag, state.tag) || (variant.nullTag && !state.entry.tag && !state.tag))
      ? oldEntry(state)
      : null,
})

// Other tags change during every load. Is the value ever cached?
const busyTags = (variant) => ({
  init: initial({ tagCounter: [1, 0], tag: null, series: 1 }),
  processes: [
    {
      name: 'R',
      steps: times(3, [
        (state, own, step) => {
          if (state.entry) return
          own.counterBefore = [...state.tagCounter]
          state.tagCounter[1]++
          step.say('loads while another tag is invalidated')
        },
        (state, own, step) => {
          if (state.entry) return
          if (!state.tag) {
            if (!variant.leaveMissing) state.tag = [...state.tagCounter]
            step.say('tag is missing: refused')
          } else if (state.tag[1] <= own.counterBefore[1]) {
            state.entry = { version: 1, tag: state.tag }
            step.say('stored')
          }
        },
      ]),
    },
  ],
  checkEnd: (state) => (state.entry ? null : 'never cached'),
})

// Callers share a load, and the tags are read before the value is stored.
const tagFlight = (variant) => ({
  init: initial({ tagCounter: [1, 0], tag: [1, 0], series: 1 }),
  processes: [
    {
      name: 'LEADER',
      steps: [
        (state, own, step) => {
          step.beginRead()
          own.counterBefore = [...state.tagCounter]
          state.flight = 'open'
          step.say('may load, flight open')
        },
        (state, own, step) => {
          own.loaded = state.db
          if (!variant.closeLate) state.flight = 'closed'
          step.say(`database: v${own.loaded}`)
        },
        (state, own, step) => {
          own.accepted = isSameCount(state.tagCounter, own.counterBefore)
          step.say(own.accepted ? 'tags unchanged' : 'tags changed')
        },
        (state, _own, step) => {
          state.flight = 'closed'
          step.say('flight closed')
        },
        (state, own, step) => {
          state.flight = { version: own.loaded, accepted: own.accepted }
          step.say('stores')
          step.endRead(own.loaded)
        },
      ],
    },
    {
      name: 'JOINER',
      steps: [
        (state, _own, step) => {
          step.beginRead()
          if (state.flight !== 'open') return step.stop()
          step.say('joins the flight')
        },
        (state, _own, step) => {
          if (!state.flight?.version) return false
          step.say('flight ends')
          step.endRead(state.flight.accepted ? state.flight.version : state.db)
        },
      ],
    },
    tagWriter('W'),
  ],
})

export default [
  holds('tags known after the load, eviction of tag and counter', tags({})),
  slow(
    holds('tags known after the load, 3 readers', {
      ...tags({}, 3),
      faults: tags({})
        .faults.slice(2)
        .map((fault) => ({ ...fault, times: 1 })),
    }),
  ),
  holds('a missing tag starts before the load if only other tags were invalidated', tags({ remembers: true })),
  fails(
    'control: a forgotten invalidation counts as one of another tag',
    ['read', 'end'],
    tags({ remembers: true, trustForgotten: true }),
  ),
  fails('control: versions are not compared with those before the load', ['read', 'end'], tags({ naive: true })),
  fails('control: a missing tag is accepted', ['read', 'end'], tags({ acceptMissing: true })),
  fails('control: an evicted counter starts at 0 again', ['end'], tags({ restart: true })),
  fails('control: a missing tag is stored as "none"', ['read', 'end'], tags({ nullTag: true })),
  holds('busy tags: a refused load creates the missing tag, the next one is cached', busyTags({})),
  fails('control: a refused load leaves the tag missing', ['end'], busyTags({ leaveMissing: true })),
  holds('a flight closes before the tags are read', tagFlight({})),
  fails('control: a flight closes only before the value is stored', ['read'], tagFlight({ closeLate: true })),
]
