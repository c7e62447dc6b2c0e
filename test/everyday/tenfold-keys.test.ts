// @module-tag soak/everyday
// When the application has ten times as many keys, its traffic to the servers must grow only with its work.
import { expect } from 'vitest'
import { type Deployment, defineEventTests } from './deployment.js'
import { nowMs } from './feature.js'
import { USUAL_STORES } from './stores.js'

/** Runs two processes for at least two seconds, and divides their traffic by the units of work that they log. */
async function measureBytesPerUnit(deployment: Deployment, scale: number): Promise<number> {
  // On etcd, a lock costs several times the traffic if its caller has to wait. With short holds, mostly the callers of
  // the busier run would wait. Long holds make the callers of both runs wait.
  const orderMs = deployment.scenario.store === 'etcd' ? 200 : 20
  const processes = await deployment.startTwo({ scale, orderMs })
  const totalBytes = () => processes[0].bytesExchanged + processes[1].bytesExchanged

  const sinceMs = nowMs()
  const bytesBefore = totalBytes()
  await deployment.expectProgress({ sinceMs: sinceMs + 2_000 })

  // The steps of the `import` job cause no traffic, and their number does not grow with the keys.
  const units = deployment.lines.filter(({ type, job, atMs }) => type === 'done' && job !== 'import' && atMs > sinceMs)
  const bytesPerUnit = (totalBytes() - bytesBefore) / units.length

  await Promise.all(processes.map((process) => process.stop()))
  return bytesPerUnit
}

defineEventTests(
  'tenfold-keys',
  'with ten times as many keys, a unit of work causes less than twice the traffic',
  USUAL_STORES,
  async (deployment) => {
    const baselineBytes = await measureBytesPerUnit(deployment, 1)
    const tenfoldBytes = await measureBytesPerUnit(deployment, 10)

    expect(tenfoldBytes).toBeLessThan(2 * baselineBytes)
  },
)
