// @module-tag unit
// Before its first request, the store probes its endpoints to find one that responds.
import { expect, it } from 'vitest'
import type { ConnectionSettings } from '../../../../src/stores/etcd/driver/client.js'
import { findResponsiveEndpoint } from '../../../../src/stores/etcd/driver/probe.js'
import { VirtualClock } from '../../../../src/testing/index.js'

it('if no endpoint responds, the search ends at its timeout and aborts its requests', async () => {
  const clock = new VirtualClock()
  const signals: AbortSignal[] = []
  const hangingFetch: ConnectionSettings['fetch'] = (_, { signal }) => new Promise(() => signals.push(signal))
  const connection = { urls: ['first', 'second'], fetch: hangingFetch } as unknown as ConnectionSettings

  const search = findResponsiveEndpoint(connection, clock, 1_000, new AbortController().signal)
  await clock.advance(1_000)

  expect(await search).toBeUndefined()
  expect(signals.map(({ aborted }) => aborted)).toEqual([true, true])
})
