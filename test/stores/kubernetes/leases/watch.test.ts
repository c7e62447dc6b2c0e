// @module-tag unit
// The watch that all waiters of a store share, with a fake client. store.test.ts tests it on a real API server.
import { expect, it } from 'vitest'
import type { KubernetesWatch } from '../../../../src/stores/kubernetes/index.js'
import { SharedWatch } from '../../../../src/stores/kubernetes/leases/watch.js'
import { VirtualClock } from '../../../../src/testing/index.js'

it('an event that the client delivers after its watch was closed does not reach a waiter', async () => {
  const clock = new VirtualClock()
  const controller = new AbortController()
  const changes: unknown[] = []
  const client: KubernetesWatch = {
    async watch(_path, _query, deliver) {
      // The ERROR event closes the watch, so the DELETED event comes too late.
      for (const type of ['MODIFIED', 'ERROR', 'DELETED']) deliver(type, { metadata: { name: 'k' } })
      return { abort() {} }
    },
  }
  const collectChanges = async () => {
    for await (const change of new SharedWatch(client, 'jobs', clock).watchLease('k', controller.signal))
      changes.push(change)
  }

  const collecting = collectChanges()
  await clock.settle()
  controller.abort()
  await collecting

  expect(changes).toEqual([{ metadata: { name: 'k' } }])
})
