// The objects that all stores on one client share.
import { expect, it, vi } from 'vitest'
import { memoizeOnClient } from '../../../src/stores/shared/memoize-on-client.js'

it.each<[string, (client: object) => object]>([
  ['wraps the client', (client) => new Proxy(client, {})],
  ['forwards only its reads', (client) => new Proxy({}, { get: (_, name) => Reflect.get(client, name) })],
])('the object is created once behind a Proxy that %s', (_, wrap) => {
  const [proxy, make] = [wrap({}), vi.fn(() => ({}))]
  expect(memoizeOnClient(proxy, 'test', make)).toBe(memoizeOnClient(proxy, 'test', make))
  expect(make).toHaveBeenCalledOnce()
})
