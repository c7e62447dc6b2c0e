// @module-tag isolated
// A quorum sends no request to a node before it has checked the node's server id. These tests cover the requests that
// wait while that check hangs, in virtual time.
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { expect, it } from 'vitest'
import { deferred } from '../../../../src/core/deferred.js'
import { memoryStore } from '../../../../src/stores/memory/index.js'
import {
  QuorumNode,
  ServerIdRegistry,
  SharedTimeout,
  type TimeoutExtension,
} from '../../../../src/stores/quorum/driver/node.js'
import { VirtualClock } from '../../../../src/testing/index.js'

setFlagsFromString('--expose-gc')
const gc: () => void = runInNewContext('gc')

const TIMEOUT_MS = 100

/** The node's id check hangs until `finishIdCheck` is called. */
function createHungNode() {
  const clock = new VirtualClock()
  const serverId = deferred<string>()
  const node = new QuorumNode(
    { ...memoryStore({ clock }), serverId: () => serverId.promise },
    0,
    clock,
    new ServerIdRegistry(),
  )

  const log: string[] = []
  /** Returns a reference that lives as long as the node keeps the request. */
  function sendRequest(name: string, extension?: TimeoutExtension): WeakRef<object> {
    const send = async (): Promise<unknown> => log.push(`${name}: sent`)
    const timeout = new SharedTimeout(clock, TIMEOUT_MS, true, extension)
    node.send(name, timeout, send, { onReply: ({ is }) => log.push(`${name}: ${is}`) })
    return new WeakRef(send)
  }
  return { clock, log, sendRequest, finishIdCheck: () => serverId.resolve('server') }
}

it('requests that time out during an id check are garbage-collected, and are never sent', async () => {
  const { clock, log, sendRequest, finishIdCheck } = createHungNode()
  const requests = [sendRequest('a'), sendRequest('b')]

  await clock.advance(TIMEOUT_MS)
  await new Promise((resolve) => setImmediate(resolve)) // A WeakRef keeps its target until the next turn.
  gc()
  expect(requests.map((request) => request.deref())).toEqual([undefined, undefined])

  finishIdCheck()
  await clock.advance(1)
  expect(log).toEqual(['a: failed', 'b: failed'])
})

it('requests with a timeout extension are sent in order after an id check that outlasts their timeout', async () => {
  const { clock, log, sendRequest, finishIdCheck } = createHungNode()
  for (const name of ['a', 'b']) sendRequest(name, { ms: 10 * TIMEOUT_MS, spareNodes: 0 })

  await clock.advance(5 * TIMEOUT_MS)
  finishIdCheck()
  await clock.advance(1)

  expect(log).toEqual(['a: sent', 'b: sent', 'a: answer', 'b: answer'])
})
