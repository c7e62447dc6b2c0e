// Runs the suite as a user would: with node:test and the built package. With the argument `broken` the store accepts
// every renewal, and the run must fail.
import { describe, it } from 'node:test'
import { memoryStore } from 'holdfast/memory'
import { runConformance, VirtualClock } from 'holdfast/testing'

const broken = process.argv.includes('broken')

runConformance({
  describe,
  it,
  name: 'memory under node:test',
  create() {
    const clock = new VirtualClock()
    const store = memoryStore({ clock, localHandover: true })
    const renewsAll = async (leases) => leases.map(({ ttlMs }) => ({ is: 'renewed', ttlMs }))
    return { store: broken ? { ...store, renew: renewsAll } : store, passMs: (ms) => clock.advance(ms) }
  },
})
