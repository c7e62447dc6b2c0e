// @module-tag unit
// The web UI accepts an action only if its Origin matches the host. A reverse proxy that rewrites the Host header must
// therefore set X-Forwarded-Host.
import { expect, it, onTestFinished } from 'vitest'
import { createLeases } from '../../src/index.js'
import { memoryStore } from '../../src/stores/memory/index.js'
import { VirtualClock } from '../../src/testing/index.js'
import { createUi } from '../../src/ui/index.js'
import { requestUi } from './requests.js'

it.each([
  [{ host: 'shop.test' }, 200],
  [{ host: 'backend:3000', 'x-forwarded-host': 'shop.test' }, 200],
  [{ host: 'backend:3000' }, 403],
])('an action from http://shop.test with the headers %j gets status %i', async (hostHeaders, expectedStatus) => {
  const clock = new VirtualClock()
  const leases = createLeases({ store: memoryStore({ clock }), clock })
  onTestFinished(() => clock.advanceUntil(leases.close()))
  const headers = { ...hostHeaders, origin: 'http://shop.test', 'x-holdfast-action': 'stop' }

  const response = requestUi(
    createUi({ leases, actions: true }),
    { key: 'report', token: '1' },
    { method: 'POST', headers },
  )

  expect((await clock.advanceUntil(response)).status).toBe(expectedStatus)
})
