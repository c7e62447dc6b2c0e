// An operator selects the failures of one cause among many tenants in Chromium, although each error has another id.
import { expect, it } from 'vitest'
import { scheduleEach } from '../../src/index.js'
import { expectAccessible } from './browser.js'
import { createUiFixture } from './fixture.js'
import { fetchListView } from './requests.js'

/** 120 tenants have failed: a third with a revoked token, and the rest with a timeout. */
async function createIncident() {
  const fixture = createUiFixture({ actions: true })
  const ids = Array.from({ length: 120 }, (_, number) => String(number))
  const runs: string[] = []
  scheduleEach(
    fixture.startClient('worker'),
    'sync',
    { list: () => ids.map((id) => ({ id, cron: '1 0 * * *' })) },
    ({ id }) => {
      runs.push(id)
      throw new Error(Number(id) % 3 === 0 ? `Access to account ${id} was revoked` : `Account ${id} Timed Out`)
    },
  )
  await fixture.clock.advance(65_000)
  runs.length = 0
  return { ...fixture, ids, runs }
}

it("a search for a part of an error selects its runs for a retry, and the set's link keeps that search", async () => {
  const { clock, openPage, ids, runs } = await createIncident()
  const page = await openPage('#state=failed')
  await page.getByText('The errors of 70 more schedules are not listed').waitFor()
  await page.getByText('The set sync has 120 failed runs to retry.').waitFor()

  await page.getByRole('searchbox').fill('timed out')
  await page.getByText('The set sync has 80 failed runs to retry under this filter.').waitFor()
  await page.getByRole('link', { name: 'sync', exact: true }).click()
  await page.getByText('Schedule set').waitFor()
  await page.getByRole('button', { name: 'Retry 80…' }).press('Enter')
  await page.getByRole('button', { name: 'Request the retries' }).press('Enter')
  await page.getByText('80 of 80 requested. They start').waitFor()

  // Both buttons that the user has pressed disappear.
  await page.locator('dialog :focus').waitFor()
  await clock.advance(1_000)
  await page.getByRole('button', { name: 'Retry 80…' }).waitFor({ state: 'detached' })
  await page.getByRole('button', { name: 'Close' }).press('Enter')
  await page.locator('[aria-label="Keys"]:focus').waitFor()

  await clock.advance(30_000)
  expect(runs.sort()).toEqual(ids.filter((id) => Number(id) % 3 !== 0).sort())
})

it("the set's link keeps the chosen error", async () => {
  const { openPage } = await createIncident()
  const page = await openPage(`#${new URLSearchParams({ state: 'failed', error: 'Error: Account 1 Timed Out' })}`)

  await page.getByRole('link', { name: 'sync', exact: true }).click()

  await page.getByText('Schedule set').waitFor()
  await page.getByText('The set sync has 1 failed run to retry under this filter.').waitFor()
})

it('a second pager follows the rows, and leads to the top of the next page', async () => {
  const { openPage } = await createIncident()
  const page = await openPage()
  const lowerPager = page.locator('p', { hasText: 'Page 1 of 2.' })

  await lowerPager.getByRole('button', { name: 'Next' }).press('Enter')

  await page.getByText('Page 2 of 2.').waitFor()
  expect((await page.getByText('101–120 of 120.').boundingBox())?.y).toBeGreaterThan(0)
  await page.locator('[aria-label="Keys"]:focus').waitFor()
  await expectAccessible(page)
})

it('tenants are sorted by their number, in the rows and in the problems', async () => {
  const { clock, ui, ids } = await createIncident()

  const { rows, problems } = await clock.advanceUntil(fetchListView(ui))

  const firstKeys = ids.slice(0, 100).map((id) => `sync:${id}`)
  expect(rows.map(({ key }) => key)).toEqual(firstKeys)
  expect(problems[0]?.fold?.problems.map(({ key }) => key)).toEqual(firstKeys)
})
