// The store that the demo's clients use over a socket.
import { once } from 'node:events'
import { createServer, type Socket } from 'node:net'
import { expect, it, onTestFinished } from 'vitest'
import { connectToDemoDatabase, remoteStore, storeOperations } from '../../../src/cli/demo/remote-store.js'
import { serveRpc } from '../../../src/cli/demo/rpc.js'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { createWorkspace } from '../harness.js'

async function connected() {
  const path = createWorkspace().file('db.sock')
  const local = memoryStore()
  const server = createServer().listen(path)
  onTestFinished(() => void server.close())
  await once(server, 'listening')
  const [[served], { call, socket }] = await Promise.all([
    once(server, 'connection') as Promise<[Socket]>,
    connectToDemoDatabase(path),
  ])
  onTestFinished(() => void socket.destroy())
  serveRpc(served, {
    ...storeOperations(local),
    fail: () => Promise.reject(new Error('the disk is full')),
    hang: () => new Promise(() => {}),
  })
  return { store: remoteStore(call, socket, local.capabilities), call, socket, served }
}

it('each operation reaches the store at the other end', async () => {
  const { store, served } = await connected()
  const request = { key: 'k', claim: 'c', holder: 'a', ttlMs: 3_600_000 }
  const { token } = await store.acquire(request)
  await store.renew([{ ...request, ttlMs: 7_200_000 }])
  expect(await store.inspect('k')).toMatchObject({ state: 'held', token, ttlMs: 7_200_000 })
  await store.revoke('k')
  const listed = []
  for await (const record of store.list()) listed.push(record)
  expect(listed).toMatchObject([{ key: 'k', revoked: true }])
  await store.withdraw('k', 'c')
  expect((await store.inspect('k'))?.state).not.toBe('held')
  await Promise.all([once(served, 'end'), store.close()])
})

it.each([
  ['fail', 'the disk is full', 'unknown'],
  ['other', 'no such operation: other; please report this as a bug', 'none'],
])('the operation "%s" fails with "%s" and the outcome %s', async (operation, message, outcome) => {
  const { call } = await connected()
  await expect(call(operation)).rejects.toMatchObject({ message, outcome })
})

it.each(['socket', 'served'] as const)(
  'an error of the end "%s" fails the open call, and is not thrown',
  async (end) => {
    const connection = await connected()
    const open = connection.call('hang')
    connection[end].destroy(new Error('read ECONNRESET'))
    await expect(open).rejects.toMatchObject({
      message: 'the connection to the demo store was closed: run the demo again',
      outcome: 'unknown',
    })
  },
)
