// Drives Chromium, and fails a test whose page writes anything to the console.
import axe from 'axe-core'
import type { Browser, BrowserContextOptions, Page, Request } from 'playwright-core'
import { afterAll, afterEach, expect } from 'vitest'
import { launchChromium } from '../servers/chromium.js'

let browser: Promise<Browser> | undefined
const openPages: Page[] = []
const consoleMessages: string[] = []

/** Closes the pages, and expects that they logged nothing. Call it before stopping a server that they poll. */
export async function closePages(): Promise<void> {
  await Promise.all(openPages.splice(0).map((page) => page.close()))
  expect(consoleMessages.splice(0)).toEqual([])
}

afterEach(closePages)
afterAll(async () => (await browser)?.close())

export async function newPage(options: BrowserContextOptions = {}): Promise<Page> {
  browser ??= launchChromium()
  const page = await (await browser).newPage({ viewport: { width: 1280, height: 800 }, ...options })
  page.setDefaultTimeout(45_000)
  page.on('console', (message) => consoleMessages.push(message.text()))
  page.on('pageerror', (error) => consoleMessages.push(error.message))
  openPages.push(page)
  return page
}

/** Answers the requests that `shouldFail` selects with a login form, as an application does after a session has ended. */
export async function expireLogin(page: Page, shouldFail: (request: Request) => boolean): Promise<void> {
  await page.route('**/*', (route) =>
    shouldFail(route.request()) ? route.fulfill({ contentType: 'text/html', body: 'Log in' }) : route.fallback(),
  )
}

/** Expects that axe-core finds no accessibility violation, and that nothing is wider than the window. */
export async function expectAccessible(page: Page): Promise<void> {
  await page.evaluate(`window.axe || (() => { ${axe.source} })()`)
  const { violations } = await page.evaluate<axe.AxeResults>('axe.run({ resultTypes: ["violations"] })')
  expect(violations.flatMap(({ id, nodes }) => nodes.map(({ html }) => `${id}: ${html}`))).toEqual([])
  expect(await page.evaluate('document.documentElement.scrollWidth <= innerWidth')).toBe(true)
}
