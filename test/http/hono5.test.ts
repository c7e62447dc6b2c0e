// Runs the tests that all frameworks share on Hono 5. It needs Node 22, so the other files use Hono 4.
import { vi } from 'vitest'
import './idempotent.test.js'

vi.mock('hono', () => vi.importActual('../clients/latest/node_modules/hono/dist/index.js'))
vi.mock('hono/http-exception', () => vi.importActual('../clients/latest/node_modules/hono/dist/http-exception.js'))
vi.mock('./servers.js', async (original) => {
  const servers = await original<typeof import('./servers.js')>()
  const onHono = servers.frameworks.filter(({ name }) => name.startsWith('Hono 4'))
  return { ...servers, frameworks: onHono.map((one) => ({ ...one, name: one.name.replace('4', '5') })) }
})
