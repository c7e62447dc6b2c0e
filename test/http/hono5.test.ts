// @module-tag servers
// Runs two test files on Hono 5, by replacing their `hono` imports. Hono 5 needs Node 22, so the other files use Hono 4.
import { vi } from 'vitest'
import './hono-headers.test.js'
import './idempotent.test.js'

vi.mock('hono', () => vi.importActual('../clients/latest/node_modules/hono/dist/index.js'))
vi.mock('hono/http-exception', () => vi.importActual('../clients/latest/node_modules/hono/dist/http-exception.js'))

// Keeps only the Hono servers, and corrects the version in their names.
vi.mock('./servers.js', async (importOriginal) => {
  const servers = await importOriginal<typeof import('./servers.js')>()
  const honoFrameworks = servers.frameworks.filter(({ name }) => name.startsWith('Hono 4'))
  return {
    ...servers,
    frameworks: honoFrameworks.map((framework) => ({ ...framework, name: framework.name.replace('4', '5') })),
  }
})
