// An outage can break many schedule sets at once.
import { expect, it } from 'vitest'
import { scheduleEach } from '../../src/index.js'
import { createUiFixture } from './fixture.js'
import { fetchListView } from './requests.js'

it('each of eleven failing sets is offered for a batch retry', async () => {
  const { clock, leases, ui } = createUiFixture({ actions: true })
  const list = () => [{ id: 'a', everyMs: 60_000 }]
  for (let number = 0; number < 11; number++)
    scheduleEach(leases, `sync-${number}`, { list }, () => Promise.reject(new Error('broken')))
  await clock.advance(90_000)

  const { retryBatches } = await clock.advanceUntil(fetchListView(ui, { state: 'failed' }))

  expect(retryBatches).toHaveLength(11)
})
