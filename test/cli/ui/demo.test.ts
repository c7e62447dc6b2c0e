// `holdfast ui --demo` in Chromium. The screenshots go to .cache/screenshots.
// The README's docs/page.png shows the same view as list-1280-light.png.
import { existsSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import type { Page } from 'playwright-core'
import { expect, it } from 'vitest'
import { SOAK } from '../../runner/soak.js'
import { waitUntil } from '../../servers/waiting.js'
import { closePages, expectAccessible, newPage } from '../../ui/browser.js'
import { createWorkspace } from '../harness.js'

const path = (name: string): string => fileURLToPath(new URL(`../../../${name}`, import.meta.url))

/** The first two have each width and each scheme. The soak adds the other combinations. */
const LOOKS = [
  [390, 'dark'],
  [1280, 'light'],
  [390, 'light'],
  [1280, 'dark'],
] as const

async function checkLooks(page: Page, name: string): Promise<void> {
  for (const [width, colorScheme] of LOOKS.slice(0, SOAK ? undefined : 2)) {
    await page.setViewportSize({ width, height: 800 })
    await page.emulateMedia({ colorScheme })
    await page.screenshot({ path: path(`.cache/screenshots/${name}-${width}-${colorScheme}.png`), fullPage: true })
    await expectAccessible(page)
  }
}

async function tabTo(page: Page, text: string): Promise<void> {
  for (let presses = 0; presses < 40; presses++) {
    await page.keyboard.press('Tab')
    if ((await page.evaluate<string>('document.activeElement.textContent')).startsWith(text)) return
  }
  throw new Error(`the keyboard does not reach "${text}"`)
}

it('the demo shows its staged problems, in every size and scheme and by keyboard, and leaves nothing behind', async () => {
  const page = await newPage()
  const at = createWorkspace()
  const demo = at.start('ui', '--demo', '--port', '0')
  const url = await waitUntil('it listens', () => /http:\S+/.exec(demo.stdout())?.[0])
  await page.goto(url)
  const problems = page.getByRole('region', { name: 'Problems' })
  await problems.getByRole('link', { name: /Key stuck invoice:42 worker-1:\d+ has held it/ }).waitFor()
  await problems
    .getByRole('link', { name: /Run failed send-reminders .*failed on worker-1.*SMTP login failed/ })
    .waitFor()
  const mailer = page.getByRole('row', { name: /mailer Leader/ })
  await mailer.locator('.term:not(.is-held)').first().waitFor()
  await page.getByRole('cell', { name: 'orders 12 partitions' }).waitFor()
  // The problem and the key's row show the same duration.
  expect(await page.getByRole('main').ariaSnapshot()).toMatch(
    /has held it for (\d+ \w+),.*row "invoice:42 worker-1:\d+ \1 /s,
  )
  await checkLooks(page, 'list')

  await tabTo(page, 'Schedules')
  await page.keyboard.press('Enter')
  await page.getByRole('row', { name: /send-reminders every 3 s .* failed worker-1:\d+ .* \d\d:\d\d:\d\d/ }).waitFor()
  await page.getByRole('columnheader', { name: 'Held by' }).waitFor({ state: 'detached' })
  await page.screenshot({ path: path('.cache/screenshots/schedules.png') })
  await page.getByRole('button', { name: 'All' }).click()

  await mailer.waitFor()
  await tabTo(page, 'mailer')
  await page.keyboard.press('Enter')
  await page
    .getByRole('cell', { name: /stopped renewing|expired|unknown/ })
    .first()
    .waitFor()
  await checkLooks(page, 'key')

  await page.goto(`${url}#key=send-reminders`)
  await page.getByRole('region', { name: 'Recent runs' }).waitFor()
  await page
    .getByText(/^holdfast run-now send-reminders --scheduled-for \S+Z$/)
    .first()
    .waitFor()
  await checkLooks(page, 'schedule')

  await page.goto(`${url}#key=orders`)
  await page
    .getByRole('cell', { name: /web-\d:\d+ partitions? .*11$/ })
    .first()
    .waitFor()
  await page.screenshot({ path: path('.cache/screenshots/partitions.png') })

  await page.goto(`${url}#key=invoice:42`)
  await page.getByText('The holder is alive but has not finished').waitFor()
  await page.getByText('waiting for the payment provider').waitFor()
  await tabTo(page, 'Force release')
  await page.keyboard.press('Enter')
  await page.getByRole('dialog').waitFor()
  await page.screenshot({ path: path('.cache/screenshots/dialog.png') })
  await expectAccessible(page)
  await page.keyboard.type('invoice:42')
  await page.keyboard.press('Enter')
  await page.getByText('The key was released.').waitFor()
  await page.getByRole('row', { name: /worker-1.*asked to stop/ }).waitFor()

  await closePages()
  const file = /^sqlite:(.*)$/m.exec(demo.stdout())?.[1] ?? ''
  expect(existsSync(file)).toBe(true)
  demo.kill('SIGINT')
  expect(await demo.exited).toMatchObject({ code: 0, stderr: '' })
  expect(at.processes()).toEqual([])
  expect(existsSync(file)).toBe(false)
})
