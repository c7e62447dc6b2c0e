// Simulates the morning after an outage of a provider, in virtual time.
import { type ScheduleEachOptions, scheduleEach } from '../../src/index.js'
import { createUiFixture } from './fixture.js'

/**
 * Every tenant of the set `sync` has failed at 00:01:00, and the provider is back. Tenant 0 got a 401, and the others a
 * 503. `runs` collects the ids of the runs from now on, and `broken` has the ids whose job still throws.
 */
export async function createOutage(tenantCount: number, options: Partial<ScheduleEachOptions> = {}) {
  const fixture = createUiFixture({ actions: true })
  const ids = Array.from({ length: tenantCount }, (_, number) => String(number))
  const broken = new Set(ids)
  const runs: string[] = []
  const worker = fixture.startClient('worker-1')
  const list = () => ids.map((id) => ({ id, cron: '1 0 * * *' }))
  scheduleEach(worker, 'sync', { ...options, list }, ({ id }) => {
    runs.push(id)
    if (broken.has(id)) throw new Error(id === '0' ? '401' : '503')
  })

  await fixture.clock.advance(65_000)
  broken.clear()
  runs.length = 0
  return { ...fixture, worker, ids, broken, runs }
}
