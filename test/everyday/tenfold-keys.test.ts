// The application has ten times the keys. Its traffic to the servers grows no faster than its work.
import { expect } from 'vitest'
import { type Deployment, defineEventTests } from './deployment.js'
import { nowMs } from './feature.js'
import { USUAL_STORES } from './stores.js'

async function bytesPerWork(deployment: Deployment, scale: number): Promise<number> {
  // On etcd a lock costs several times the traffic if its caller has to wait. With short holds, mostly the callers of
  // the busier run would wait. With long holds, those of both runs do.
  const both = await deployment.startTwo({ scale, orderMs: deployment.scenario.store === 'etcd' ? 200 : 20 })
  const bytes = () => both[0].bytesExchanged + both[1].bytesExchanged
  const [sinceMs, before] = [nowMs(), bytes()]
  await deployment.expectProgress(undefined, sinceMs + 2_000)
  // The steps of `import` cause no traffic, and do not grow with the keys.
  const work = deployment.lines.filter(({ type, job, atMs }) => type === 'done' && job !== 'import' && atMs > sinceMs)
  const cost = (bytes() - before) / work.length
  await Promise.all(both.map((process) => process.stop()))
  return cost
}

defineEventTests(
  'tenfold-keys',
  'a piece of work costs about the same with ten times the keys',
  USUAL_STORES,
  async (deployment) => {
    const small = await bytesPerWork(deployment, 1)
    expect(await bytesPerWork(deployment, 10)).toBeLessThan(2 * small)
  },
)
