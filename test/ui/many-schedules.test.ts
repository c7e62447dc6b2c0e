// How the web UI shows schedules and schedule sets in Chromium, even if there are thousands. The tests also save
// screenshots in .cache/screenshots.
import { fileURLToPath } from 'node:url'
import type { Page } from 'playwright-core'
import { expect, it } from 'vitest'
import { scheduleEach } from '../../src/index.js'
import { untilAborted } from '../tasks/cluster.js'
import { expectAccessible } from './browser.js'
import { createUiFixture } from './fixture.js'
import { fetchListView } from './requests.js'

/** Takes screenshots at the width of a phone and of a desktop, and expects no horizontal scrolling at either. */
async function screenshotAndCheckWidth(page: Page, name: string): Promise<void> {
  for (const [width, colorScheme] of [
    [390, 'dark'],
    [1280, 'light'],
  ] as const) {
    await page.setViewportSize({ width, height: 800 })
    await page.emulateMedia({ colorScheme })
    const path = fileURLToPath(new URL(`../../.cache/screenshots/${name}-${width}.png`, import.meta.url))
    await page.screenshot({ path })
    expect(await page.evaluate('document.documentElement.scrollWidth <= innerWidth')).toBe(true)
  }
}

const fail = () => Promise.reject(new Error('the API is down'))

it('with 2,000 schedules, their failures fold into one line, and a lock and partitions fit on the first screen', async () => {
  const { clock, leases, openPage } = createUiFixture()
  // 120 entries run and fail at second 10, and so does `report`. The others are not due.
  const list = () => Array.from({ length: 2_000 }, (_, id) => ({ id, cron: id < 120 ? '10 * * * * *' : '@daily' }))
  await clock.advanceUntil(scheduleEach(leases, 'sync', { list }, fail).refresh())
  leases.schedule('report', 10_000, fail)
  leases.partition('orders', { count: 4 }, untilAborted)
  await leases.acquire('invoice:42')
  await clock.advance(11_000)

  const page = await openPage()
  await page.getByRole('heading', { name: '121 problems' }).waitFor()
  await page.getByText('First 100 of 2,003.').waitFor()
  // The viewport is 800 pixels high.
  for (const name of ['orders', 'invoice:42'])
    expect((await page.getByRole('link', { name, exact: true }).boundingBox())?.y).toBeLessThan(800)
  await screenshotAndCheckWidth(page, 'many')

  const problems = page.getByRole('region', { name: 'Problems' })
  expect(await problems.getByRole('link').allTextContents()).toEqual([expect.stringContaining('report')])
  await problems.getByText('120 keys').click()
  await page.waitForResponse(/data=list/) // the line must stay open when the list is refreshed
  await problems.getByText('and 20 more').waitFor()
  expect(await problems.getByRole('link').count()).toBe(101) // `report`, and the first 100 of the folded keys
  await screenshotAndCheckWidth(page, 'many-open')

  await problems.getByRole('link', { name: /^Run failed sync:1 / }).click()
  await page.getByRole('heading', { name: 'sync:1' }).waitFor()
})

it('a folded line of problems opens from the keyboard, and a timeline marks the failed runs with a cross', async () => {
  const { clock, leases, ui, openPage } = createUiFixture()
  let runs = 0
  await fetchListView(ui) // starts the polling
  // Every other run fails. The first two last long enough for a poll to see them, and the others do not.
  leases.schedule('sync:1', 10_000, async () => {
    await new Promise<void>((resolve) => clock.setTimer(runs < 2 ? 3_000 : 0, resolve))
    if (++runs % 2 === 1) await fail()
  })
  leases.schedule('sync:2', 50_000, fail)
  await clock.advance(58_000)

  const page = await openPage()
  await page.locator('summary').press('Enter')
  await page.getByRole('link', { name: /^Run failed sync:1 / }).waitFor()
  await screenshotAndCheckWidth(page, 'outcomes-list')
  await expectAccessible(page)

  await page.getByRole('link', { name: 'sync:1', exact: true }).click()
  await page.locator('.timeline').waitFor()
  // A bar's title ends with the outcome, and its cross is a background image.
  const bars = await page.evaluate(`[...document.querySelectorAll('.timeline .term')].map((bar) =>
    [bar.title.split(': ')[1], getComputedStyle(bar, '::after').backgroundImage !== 'none'])`)
  expect(bars).toEqual(['failed', 'ok', 'failed', 'ok', 'failed'].map((outcome) => [outcome, outcome === 'failed']))
  await page.locator('.timeline').scrollIntoViewIfNeeded()
  await screenshotAndCheckWidth(page, 'outcomes')
})

it('the web UI shows the time of the next attempt at a failed run, and which runs wait for a permit', async () => {
  const { clock, leases, openPage } = createUiFixture()
  // `report` fails at 00:01:00 and again at 00:01:20, so its third attempt is due at 00:01:40.
  const retryFailed = () => 20_000
  leases.schedule('report', '1 * * * *', { retryFailed }, fail)
  // The first run of `sync` keeps the only permit, so another scheduled run and a manual run have to wait.
  const list = () => [1, 2, 3].map((id) => ({ id, cron: id < 3 ? '1 * * * *' : '@daily' }))
  scheduleEach(leases, 'sync', { list, limit: 1 }, untilAborted)
  await clock.advance(61_000)
  await clock.advanceUntil(leases.runNow('sync:3'))
  await clock.advance(31_000)

  const page = await openPage()
  await page.getByRole('row', { name: /^sync:3 .* requested .* waiting for a concurrency slot/ }).waitFor()
  await page.getByRole('row', { name: /^report .* 01:01:00 .* next attempt 00:01:40 / }).waitFor()
  await page.getByRole('row', { name: /^sync:\d .* due since 00:01:00 waiting for a concurrency slot/ }).waitFor()
  await page.getByRole('heading', { name: 'No problems seen' }).waitFor()
  await screenshotAndCheckWidth(page, 'attempt-list')

  await page.getByRole('link', { name: 'report' }).click()
  await page.locator('dt:text-is("Next attempt") + dd', { hasText: '00:01:40' }).waitFor()
  await page.getByRole('cell', { name: /^failed attempt 2 / }).waitFor()
  await screenshotAndCheckWidth(page, 'attempt')

  await clock.advanceUntil(leases.pause('report'))
  await clock.advance(15_000)
  await page.locator('dt:text-is("Next attempt") + dd', { hasText: '00:01:40 paused' }).waitFor()
})

it('a schedule set with invalid entries shows their ids and advice, and its record never shows as a lock', async () => {
  const { clock, leases, ui, openPage } = createUiFixture()
  const invalidEntries = Array.from({ length: 20 }, (_, id) => ({ id: `tenant-${id}`, cron: '@daily', timezone: '' }))
  const entries = [{ id: 'good', cron: '@daily' }, ...invalidEntries]
  scheduleEach(leases, 'sync', { list: () => entries }, () => {})
  await clock.advance(30_000)

  const page = await openPage()
  const problem = page.getByRole('link', { name: /^List broken sync 20 entries do not run: "tenant-0", / })
  await problem.waitFor()
  await screenshotAndCheckWidth(page, 'set-list')

  await problem.click()
  await page.getByText('Schedule set').waitFor()
  await page.getByText('Fix these rows').waitFor()
  await page.locator('dt:text-is("Schedules in the store") + dd', { hasText: '1' }).waitFor()
  await expectAccessible(page)
  await screenshotAndCheckWidth(page, 'set')

  // The set's problem is stored in a record that looks like a lease. It must not show as one, before or after the fix.
  const { rows } = await clock.advanceUntil(fetchListView(ui, { search: 'sync' }))
  expect(rows.filter(({ kind }) => kind === 'lease')).toEqual([])

  entries.length = 1
  await clock.advance(120_000)
  expect(await clock.advanceUntil(fetchListView(ui, { search: 'sync' }))).toMatchObject({
    problems: [],
    rows: [{ key: 'sync:good' }],
  })
})
