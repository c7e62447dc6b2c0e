// A slow load could store a stale value after an invalidation. So a load may store its value only with a ticket, which
// every invalidation revokes.
import {
  checkStaleEntry,
  evictState,
  evictValue,
  fails,
  holds,
  initialState,
  reader,
  refresher,
  writer,
} from '../parts.mjs'

const notGone = (state) => !state.pending?.gone

export default [
  holds('entry or ticket evicted alone; 3 readers, 1 writer', {
    init: initialState(),
    processes: [reader('R1'), reader('R2'), reader('R3'), writer('W')],
    faults: [evictValue, evictState],
    checkEnd: checkStaleEntry,
  }),
  holds('entry or ticket evicted alone; 2 readers, 2 writers', {
    init: initialState({ entry: { version: 1 } }),
    processes: [reader('R1'), reader('R2'), writer('W1'), writer('W2')],
    faults: [evictValue, evictState],
    checkEnd: checkStaleEntry,
  }),
  fails('control: a load is stored without the ticket', ['read', 'end'], {
    init: initialState(),
    processes: [reader('R1', { naive: true }), reader('R2', { naive: true }), writer('W')],
    checkEnd: checkStaleEntry,
  }),
  fails('control: invalidate flags the state and leaves the value', ['read', 'end'], {
    init: initialState({ entry: { version: 1 } }),
    processes: [reader('R1', { usable: notGone }), reader('R2', { usable: notGone }), writer('W', { flagOnly: true })],
    faults: [evictValue, evictState],
    checkEnd: (state) => (notGone(state) ? checkStaleEntry(state) : null),
  }),
  holds('load while the expired value is still returned', {
    init: initialState({ entry: { version: 1 } }),
    processes: [reader('R1'), refresher(), writer('W1'), writer('W2')],
    faults: [evictValue, evictState].map((fault) => ({ ...fault, times: 1 })),
    checkEnd: checkStaleEntry,
  }),
  fails('control: the refresh stores without its ticket', ['read', 'end'], {
    init: initialState({ entry: { version: 1 } }),
    processes: [reader('R1'), refresher({ unchecked: true }), writer('W')],
    checkEnd: checkStaleEntry,
  }),
]
