import { expect, it } from 'vitest'
import type { KubernetesWatch } from '../../../../src/stores/kubernetes/index.js'
import { SharedWatch } from '../../../../src/stores/kubernetes/leases/watch.js'
import { VirtualClock } from '../../../../src/testing/index.js'

it('an event that the client delivers after its watch was closed does not reach a waiter', async () => {
  const [clock, ending, seen] = [new VirtualClock(), new AbortController(), [] as unknown[]]
  const client: KubernetesWatch = {
    async watch(_path, _query, deliver) {
      for (const type of ['MODIFIED', 'ERROR', 'DELETED']) deliver(type, { metadata: { name: 'k' } })
      return { abort() {} }
    },
  }
  const listen = async () => {
    for await (const change of new SharedWatch(client, 'jobs', clock).watchLease('k', ending.signal)) seen.push(change)
  }
  const listening = listen()
  await clock.settle()
  ending.abort()
  await listening
  expect(seen).toEqual([{ metadata: { name: 'k' } }])
})
