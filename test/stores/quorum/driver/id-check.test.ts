// Requests that wait for the id check of a hung node, in virtual time.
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

function hungNode() {
  const clock = new VirtualClock()
  const id = deferred<string>()
  const node = new QuorumNode(
    { ...memoryStore({ clock }), serverId: () => id.promise },
    0,
    clock,
    new ServerIdRegistry(),
  )
  const log: string[] = []
  /** Returns a reference that lives as long as the node keeps the request. */
  function ask(name: string, extension?: TimeoutExtension): WeakRef<object> {
    const send = async (): Promise<unknown> => log.push(`${name}: sent`)
    const limit = new SharedTimeout(clock, TIMEOUT_MS, true, extension)
    node.send(name, limit, send, { onReply: ({ is }) => log.push(`${name}: ${is}`) })
    return new WeakRef(send)
  }
  return { clock, log, ask, resume: () => id.resolve('server') }
}

it('requests that time out during an id check leave the memory, and are never sent', async () => {
  const { clock, log, ask, resume } = hungNode()
  const requests = [ask('a'), ask('b')]
  await clock.advance(TIMEOUT_MS)
  await new Promise((resolve) => setImmediate(resolve)) // A WeakRef keeps its target until the next turn.
  gc()
  expect(requests.map((request) => request.deref())).toEqual([undefined, undefined])
  resume()
  await clock.advance(1)
  expect(log).toEqual(['a: failed', 'b: failed'])
})

it('requests with extra time are sent in order after an id check that outlasts their timeout', async () => {
  const { clock, log, ask, resume } = hungNode()
  for (const name of ['a', 'b']) ask(name, { ms: 10 * TIMEOUT_MS, spareNodes: 0 })
  await clock.advance(5 * TIMEOUT_MS)
  resume()
  await clock.advance(1)
  expect(log).toEqual(['a: sent', 'b: sent', 'a: answer', 'b: answer'])
})
