// Tags come from the loaded value, so a load cannot read their versions before it starts. Instead, it reads the counter
// of all tag invalidations first, and compares its tags with that count afterwards.
import { checkStaleEntry, fails, holds, initialState, isSameCount, repeatSteps, slow } from '../parts.mjs'

const ensureCounter = (state, variant) => {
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
  const currentCount = ensureCounter(state, variant)
  currentCount[1]++
  if (variant.remembers) state.recent = { ...state.recent, [currentCount.join('.')]: tag }
}

const tagReader = (name, variant = {}) => ({
  name,
  steps: [
    (state, local, step) => {
      step.beginRead()
      local.entry = state.entry
      step.log(local.entry ? `GET: v${local.entry.version}` : 'GET: miss')
    },
    (state, local, step) => {
      const entry = local.entry
      delete local.entry
      if (entry && (isSameCount(entry.tag, state.tag) || (variant.nullTag && !entry.tag && !state.tag))) {
        step.log('tag unchanged: hit')
        return step.endRead(entry.version)
      }
      local.counterBefore = [...ensureCounter(state, variant)]
      step.log(`miss, counter ${local.counterBefore}`)
    },
    (state, local, step) => {
      local.loaded = state.db
      step.log(`database: v${local.loaded}`)
    },
    (state, local, step) => {
      // A separate command reads the tag and the counter.
      const currentCount = ensureCounter(state, variant)
      if (variant.naive) {
        state.tag ??= [...currentCount]
        local.tag = state.tag
        step.log(`tag ${local.tag}, not compared`)
        return
      }
      if (isSameCount(currentCount, local.counterBefore)) {
        if (!variant.nullTag) state.tag ??= [...currentCount]
        local.tag = state.tag ?? null
        step.log(`counter unchanged, tag ${local.tag}`)
        return
      }
      if (!state.tag && onlyOthersSince(state, local.counterBefore, variant)) state.tag = [...local.counterBefore]
      if (!state.tag) {
        state.tag = [...currentCount]
        if (!variant.acceptMissing) {
          step.log('tag is missing: refused')
          return step.endRead(local.loaded)
        }
        local.tag = state.tag
        return
      }
      const isTagOlderThanLoad =
        (currentCount[0] === local.counterBefore[0] || variant.restart) &&
        (state.tag[0] !== currentCount[0] || state.tag[1] <= local.counterBefore[1])
      if (!isTagOlderThanLoad) {
        step.log(`tag ${state.tag} is newer: refused`)
        return step.endRead(local.loaded)
      }
      local.tag = state.tag
      step.log(`tag ${local.tag} is older`)
    },
    (state, local, step) => {
      state.entry = { version: local.loaded, tag: local.tag }
      step.log(`stores v${local.loaded} with tag ${local.tag}`)
      step.endRead(local.loaded)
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
    (state, local, step) => {
      local.written = ++state.db
      step.log(`commits v${local.written}`)
    },
    (state, _local, step) => {
      invalidateTag(state, variant)
      step.log(`invalidateTag: ${state.tag}`)
    },
    (_state, local, step) => step.endWrite(local.written),
  ],
})

const tagsModel = (variant, readerCount = 2) => ({
  init: initialState({ tagCounter: [1, 0], tag: null, series: 1 }),
  processes: [
    ...['R1', 'R2', 'R3'].slice(0, readerCount).map((name) => tagReader(name, variant)),
    tagWriter('W', variant),
  ],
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
      ? checkStaleEntry(state)
      : null,
})

// Other tags are invalidated during every load. The value must still be cached eventually.
const busyTagsModel = (variant) => ({
  init: initialState({ tagCounter: [1, 0], tag: null, series: 1 }),
  processes: [
    {
      name: 'R',
      steps: repeatSteps(3, [
        (state, local, step) => {
          if (state.entry) return
          local.counterBefore = [...state.tagCounter]
          state.tagCounter[1]++
          step.log('loads while another tag is invalidated')
        },
        (state, local, step) => {
          if (state.entry) return
          if (!state.tag) {
            if (!variant.leaveMissing) state.tag = [...state.tagCounter]
            step.log('tag is missing: refused')
          } else if (state.tag[1] <= local.counterBefore[1]) {
            state.entry = { version: 1, tag: state.tag }
            step.log('stored')
          }
        },
      ]),
    },
  ],
  checkEnd: (state) => (state.entry ? null : 'never cached'),
})

// Callers share a load, and the tags are read before the value is stored.
const tagFlightModel = (variant) => ({
  init: initialState({ tagCounter: [1, 0], tag: [1, 0], series: 1 }),
  processes: [
    {
      name: 'LEADER',
      steps: [
        (state, local, step) => {
          step.beginRead()
          local.counterBefore = [...state.tagCounter]
          state.flight = 'open'
          step.log('may load, flight open')
        },
        (state, local, step) => {
          local.loaded = state.db
          if (!variant.closeLate) state.flight = 'closed'
          step.log(`database: v${local.loaded}`)
        },
        (state, local, step) => {
          local.accepted = isSameCount(state.tagCounter, local.counterBefore)
          step.log(local.accepted ? 'tags unchanged' : 'tags changed')
        },
        (state, _local, step) => {
          state.flight = 'closed'
          step.log('flight closed')
        },
        (state, local, step) => {
          state.flight = { version: local.loaded, accepted: local.accepted }
          step.log('stores')
          step.endRead(local.loaded)
        },
      ],
    },
    {
      name: 'JOINER',
      steps: [
        (state, _local, step) => {
          step.beginRead()
          if (state.flight !== 'open') return step.stop()
          step.log('joins the flight')
        },
        (state, _local, step) => {
          if (!state.flight?.version) return false
          step.log('flight ends')
          step.endRead(state.flight.accepted ? state.flight.version : state.db)
        },
      ],
    },
    tagWriter('W'),
  ],
})

export default [
  holds('tags known after the load, eviction of tag and counter', tagsModel({})),
  slow(
    holds('tags known after the load, 3 readers', {
      ...tagsModel({}, 3),
      faults: tagsModel({})
        .faults.slice(2)
        .map((fault) => ({ ...fault, times: 1 })),
    }),
  ),
  holds('a missing tag starts before the load if only other tags were invalidated', tagsModel({ remembers: true })),
  fails(
    'control: a forgotten invalidation counts as one of another tag',
    ['read', 'end'],
    tagsModel({ remembers: true, trustForgotten: true }),
  ),
  fails('control: versions are not compared with those before the load', ['read', 'end'], tagsModel({ naive: true })),
  fails('control: a missing tag is accepted', ['read', 'end'], tagsModel({ acceptMissing: true })),
  fails('control: an evicted counter starts at 0 again', ['end'], tagsModel({ restart: true })),
  fails('control: a missing tag is stored as "none"', ['read', 'end'], tagsModel({ nullTag: true })),
  holds('busy tags: a refused load creates the missing tag, the next one is cached', busyTagsModel({})),
  fails('control: a refused load leaves the tag missing', ['end'], busyTagsModel({ leaveMissing: true })),
  holds('a flight closes before the tags are read', tagFlightModel({})),
  fails('control: a flight closes only before the value is stored', ['read'], tagFlightModel({ closeLate: true })),
]
