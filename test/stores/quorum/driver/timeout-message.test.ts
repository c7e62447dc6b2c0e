// @module-tag unit
// What a node's timeout says when its store knows why it has not responded.
import { expect, it } from 'vitest'
import { explainTimeout } from '../../../../src/core/store-call.js'
import type { LeaseStore } from '../../../../src/index.js'
import { QuorumNode, ServerIdRegistry } from '../../../../src/stores/quorum/driver/node.js'
import { VirtualClock } from '../../../../src/testing/index.js'

it.each([
  [
    'a connection error first',
    'the connection failed (WRONGPASS)',
    'the connection failed (WRONGPASS), and node 0 (redis) did not respond to a release within 50 ms',
  ],
  [
    'any other reason last',
    'the pool is busy',
    'node 0 (redis) did not respond to a release within 50 ms (check that server, or raise nodeTimeoutMs; the pool is busy)',
  ],
])("a node's timeout names %s", async (_, reason, message) => {
  const clock = new VirtualClock()
  const node = new QuorumNode({ name: 'redis' } as LeaseStore, 0, clock, new ServerIdRegistry())

  const reply = node.sendInBackground('a release', 50, (_store, call) => {
    explainTimeout(call, () => reason)
    return new Promise(() => {})
  })
  await clock.advance(50)

  expect(await reply).toMatchObject({ is: 'failed', error: { message } })
})
