// The suite plus one case for Holdfast's own stores only: `inspect` shows the ttl of the last renewal.
import { type ConformanceCase, conformance } from '../../../src/testing/index.js'

const renewedTtl: ConformanceCase = {
  id: 'G13-record-of-a-renewed-key',
  guarantee: 'G13',
  title: 'inspect tells the ttl of the last renewal, also of many in one call',
  aboutFault: false,
  async run(w) {
    const [a] = w.claims()
    const keys = [w.key, `${w.key} second`, `${w.key} third`]
    for (const key of keys) await w.granted(a, { key })
    const ttlMs = 3 * w.longMs
    for (const part of [keys.slice(0, 1), keys.slice(1)]) {
      const outcomes = await w.store.renew(part.map((key) => ({ key, claim: a, ttlMs })))
      for (const [i, outcome] of outcomes.entries()) {
        if (outcome.is !== 'renewed') throw new Error(`${part[i]} should be renewed, but is ${outcome.is}`)
      }
    }
    for (const key of keys) {
      const record = await w.store.inspect(key)
      const shown = record?.ttlMs ?? 0
      if (shown < ttlMs || shown > 1.2 * ttlMs)
        throw new Error(`the ttl of "${key}" should be ${ttlMs}, but is ${shown}`)
    }
  },
}

export const extendedConformance: readonly ConformanceCase[] = [...conformance, renewedTtl]
