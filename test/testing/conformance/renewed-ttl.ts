// The conformance suite, plus one case that only Holdfast's own stores must pass: `inspect` shows the TTL of the
// latest renewal.
import { type ConformanceCase, conformance } from '../../../src/testing/index.js'

const renewedTtl: ConformanceCase = {
  id: 'G13-record-of-a-renewed-key',
  guarantee: 'G13',
  title: 'inspect shows the TTL of the latest renewal, whether it was sent alone or in a batch',
  aboutFault: false,
  async run(fixture) {
    const [claim] = fixture.claims()
    const keys = [fixture.key, `${fixture.key} second`, `${fixture.key} third`]
    for (const key of keys) await fixture.granted(claim, { key })

    const ttlMs = 3 * fixture.longMs
    for (const batch of [keys.slice(0, 1), keys.slice(1)]) {
      const outcomes = await fixture.store.renew(batch.map((key) => ({ key, claim, ttlMs })))
      for (const [i, outcome] of outcomes.entries()) {
        if (outcome.is !== 'renewed') throw new Error(`${batch[i]} should be renewed, but is ${outcome.is}`)
      }
    }

    for (const key of keys) {
      const record = await fixture.store.inspect(key)
      const shownTtlMs = record?.ttlMs ?? 0
      // The TTL that the store shows may be up to 20% above the requested one.
      if (shownTtlMs < ttlMs || shownTtlMs > 1.2 * ttlMs)
        throw new Error(`the ttl of "${key}" should be ${ttlMs}, but is ${shownTtlMs}`)
    }
  },
}

export const extendedConformance: readonly ConformanceCase[] = [...conformance, renewedTtl]
