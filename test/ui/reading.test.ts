// The parts of the web UI that a first visitor could misread, in Chromium.
import type { Page } from 'playwright-core'
import { expect, it, vi } from 'vitest'
import { createLeases } from '../../src/index.js'
import { untilAborted } from '../tasks/cluster.js'
import { createUiFixture } from './fixture.js'
import { fetchKeyView } from './requests.js'

const fail = () => Promise.reject(new Error('the API is down'))
const tablesOf = (page: Page): Promise<string[]> => page.locator('th:first-child').allTextContents()

it('the shares of partitions stand under "Held by", and nothing under the heading of the timelines', async () => {
  const { clock, store, open } = createUiFixture()
  for (const holder of ['a', 'b', 'c', 'd', 'e', 'f'])
    createLeases({ store, clock, holder }).partition('orders', { count: 12 }, untilAborted)
  await clock.advance(120_000)
  const row = (await open()).getByRole('row', { name: /^orders/ })
  await row.waitFor()
  const shares = 'a owns 2\nb owns 2\nc owns 2\nd owns 2\nand 2 more processes'
  expect(await row.getByRole('cell').allInnerTexts()).toEqual(['orders 12 partitions', shares, '', '', ''])
})

it('a stuck key shows that it is being renewed, and counts down only when the page cannot tell', async () => {
  const { clock, store, leases, open } = createUiFixture()
  await leases.acquire('invoice:42', { ttlMs: 30_000 })
  void createLeases({ store, clock, onEvent() {} }).acquire('invoice:42', { waitMs: 3_600_000 })
  await clock.advance(400_000)
  const page = await open()
  await page.getByRole('link', { name: /^Key stuck/ }).click()
  await page.getByText('Fencing token').waitFor()
  const facts = await page.locator('.facts').ariaSnapshot()
  expect(facts).toContain('being renewed')
  expect(facts).not.toMatch(/expires in/i)

  vi.spyOn(store, 'list').mockImplementation(() => {
    throw new Error('the store is down')
  })
  await clock.advance(10_000)
  await page.reload()
  await page.getByText('Store down').waitFor()
  expect(await page.locator('.facts').ariaSnapshot()).toMatch(/expires in \d+ s unless renewed/)
})

it('a lease counts as being renewed from its first renewal, until a renewal is late or it is revoked', async () => {
  const { clock, store, leases, ui } = createUiFixture()
  const isRenewedAfter = async (ms: number, key: string): Promise<boolean | undefined> => {
    await clock.advance(ms)
    return (await clock.advanceUntil(fetchKeyView(ui, key))).lease?.isBeingRenewed
  }
  for (const key of ['late', 'revoked']) await leases.acquire(key, { ttlMs: 100_000 })
  expect(await isRenewedAfter(1_000, 'late')).toBe(false)
  expect(await isRenewedAfter(55_000, 'late')).toBe(true)
  await store.revoke('revoked', { force: false })
  expect(await isRenewedAfter(5_000, 'revoked')).toBe(false)
  vi.spyOn(store, 'renew').mockImplementation(() => new Promise(() => {}))
  expect(await isRenewedAfter(70_000, 'late')).toBe(false)
})

it('the tables keep their order when a run fails and the list grows, and only a list that opens long starts with the shorter', async () => {
  const { clock, leases, open } = createUiFixture()
  leases.elect('mailer', untilAborted)
  leases.schedule('report', 10_000, fail)
  await clock.advance(1_000)
  const page = await open()
  await page.getByRole('heading', { name: 'No problems seen' }).waitFor()
  expect(await tablesOf(page)).toEqual(['Key', 'Schedule'])
  for (let id = 0; id < 100; id++) await leases.acquire(`cart:${id}`)
  await clock.advance(15_000)
  await page.getByRole('heading', { name: '1 problem' }).waitFor()
  expect(await tablesOf(page)).toEqual(['Key', 'Schedule'])
  await page.reload()
  await page.getByText('First 100 of 102.').waitFor()
  expect(await tablesOf(page)).toEqual(['Schedule', 'Key'])
})

it("on a phone, the header names the store, and each table's times have their headings", async () => {
  const { clock, leases, open } = createUiFixture()
  leases.elect('mailer', untilAborted)
  leases.schedule('report', 10_000, () => {})
  await clock.advance(15_000)
  const page = await open()
  await page.setViewportSize({ width: 390, height: 800 })
  const textOf = (table: string): Promise<string> => page.locator(`table.${table}`).ariaSnapshot()
  expect(await textOf('keys')).toMatch(/Held by web-1 Held for \d+ s Last 20 seconds/)
  expect(await textOf('schedules')).toMatch(/Last run 00:00:10 ok Next run 00:00:20/)
  expect(await page.getByRole('banner').ariaSnapshot()).toContain('memory')
  await page.getByRole('link', { name: 'mailer' }).click()
  expect(await textOf('past')).toMatch(/Started 00:00:00 Process web-1 Duration \d+ s/)
  expect(await textOf('terms')).toMatch(/Started 00:00:00 Holder web-1 Duration \d+ s/)
})

it('the advice on a failed run warns of running twice, in words that also suit a shell job', async () => {
  const { clock, leases, open } = createUiFixture()
  leases.schedule('report', 10_000, fail)
  await clock.advance(15_000)
  const page = await open()
  await page.getByRole('link', { name: /^Run failed/ }).click()
  const advice = await page.locator('.is-explained').ariaSnapshot()
  expect(advice).toContain('The job must be safe to run twice')
  expect(advice).not.toMatch(/fence|stack trace/)
})
