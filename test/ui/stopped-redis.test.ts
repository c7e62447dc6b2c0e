// `holdfast ui` on a real Redis that refuses locks and then stops, in Chromium.
import { expect, it, onTestFinished } from 'vitest'
import { createWorkspace } from '../cli/harness.js'
import { RedisServer, redisCli } from '../servers/redis.js'
import { waitUntil } from '../servers/waiting.js'
import { closePages, newPage } from './browser.js'

it("the CLI's page reports a full Redis, names ECONNREFUSED once it has stopped, and recovers", async () => {
  const server = await RedisServer.start()
  onTestFinished(() => server.stop())
  const ui = createWorkspace().start('ui', '--port', '0', '--store', `redis://127.0.0.1:${server.port}`)
  const findUrl = () => /http:\S+/.exec(ui.stdout())?.[0]
  await waitUntil('the web UI listens', findUrl, 90_000)
  const page = await newPage()
  await page.goto(String(findUrl()))
  await page.getByRole('heading', { name: 'No problems seen' }).waitFor()

  await redisCli(server.port, 'config', 'set', 'maxmemory', '1')
  await page.getByText(/refuses locks: .*maxmemory/).waitFor()

  await server.kill()
  await page.getByText('ECONNREFUSED').waitFor()
  expect(await page.getByRole('main').innerText()).not.toContain('applied')

  await server.start()
  await page.getByRole('heading', { name: 'No problems seen' }).waitFor()
  await closePages()
})
