// @module-tag unit
// `memoizeOnClient` keeps an object that all stores on one database client share. It must also find that object again
// if the client is a Proxy.
import { expect, it, vi } from 'vitest'
import { memoizeOnClient } from '../../../src/stores/shared/memoize-on-client.js'

it.each<[string, (client: object) => object]>([
  ['wraps the client', (client) => new Proxy(client, {})],
  ['forwards only reads to the client', (client) => new Proxy({}, { get: (_, name) => Reflect.get(client, name) })],
])('memoizeOnClient creates its object once for a Proxy that %s', (_, wrap) => {
  const proxy = wrap({})
  const create = vi.fn(() => ({}))

  const first = memoizeOnClient(proxy, 'test', create)
  const second = memoizeOnClient(proxy, 'test', create)

  expect(first).toBe(second)
  expect(create).toHaveBeenCalledOnce()
})
