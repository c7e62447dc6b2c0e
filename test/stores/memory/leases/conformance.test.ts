// @module-tag unit
// Runs the conformance suite on the memory store, in virtual time. It leaves out the cases that need `open`, which
// gives a second store on the same data.
import { describe, it } from 'vitest'
import { memoryStore } from '../../../../src/stores/memory/index.js'
import { runConformance, VirtualClock } from '../../../../src/testing/index.js'
import { extendedConformance } from '../../../testing/conformance/renewed-ttl.js'

for (const localHandover of [false, true])
  runConformance({
    describe,
    it,
    name: localHandover ? 'memory, with localHandover' : 'memory',
    create() {
      const clock = new VirtualClock()
      const store = memoryStore({ clock, localHandover })
      return { store, passMs: (ms) => clock.advance(ms), prune: () => store.prune({ olderThanMs: 0 }) }
    },
    cases: extendedConformance.filter((testCase) => !testCase.needs?.includes('open')),
    complete: true,
  })
