// The store that the demo's clients use over a socket: calls reach the real store, and failures come back as errors.
import { once } from 'node:events'
import { createServer, type Socket } from 'node:net'
import { expect, it, onTestFinished } from 'vitest'
import { connectToDemoDatabase, remoteStore, storeOperations } from '../../../src/cli/demo/remote-store.js'
import { serveRpc } from '../../../src/cli/demo/rpc.js'
import { memoryStore } from '../../../src/stores/memory/index.js'
import { createWorkspace } from '../harness.js'

/** Serves a memory store on a Unix socket, with two extra operations that fail and hang, and connects to it. */
async function connectToServedStore() {
  const path = createWorkspace().file('db.sock')
  const localStore = memoryStore()
  const server = createServer().listen(path)
  onTestFinished(() => void server.close())
  await once(server, 'listening')

  const [[serverSocket], { call, socket: clientSocket }] = await Promise.all([
    once(server, 'connection') as Promise<[Socket]>,
    connectToDemoDatabase(path),
  ])
  onTestFinished(() => void clientSocket.destroy())

  serveRpc(serverSocket, {
    ...storeOperations(localStore),
    fail: () => Promise.reject(new Error('the disk is full')),
    hang: () => new Promise(() => {}),
  })
  return { store: remoteStore(call, clientSocket, localStore.capabilities), call, clientSocket, serverSocket }
}

it('each operation of the remote store reaches the served store', async () => {
  const { store, serverSocket } = await connectToServedStore()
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

  const otherRequest = { ...request, key: 'other', claim: 'd' }
  const { token: otherToken } = await store.acquire(otherRequest)
  await store.release({ ...otherRequest, token: otherToken })
  expect((await store.inspect('other'))?.state).toBe('free')

  await Promise.all([once(serverSocket, 'end'), store.close()])
})

it.each([
  ['fail', 'the disk is full', 'unknown'],
  ['other', 'no such operation: other; please report this as a bug', 'none'],
])('the operation "%s" fails with "%s" and the outcome %s', async (operation, message, outcome) => {
  const { call } = await connectToServedStore()

  await expect(call(operation)).rejects.toMatchObject({ message, outcome })
})

it.each(['clientSocket', 'serverSocket'] as const)(
  'an error on the %s rejects the pending call, and causes no uncaught exception',
  async (socketName) => {
    const connection = await connectToServedStore()
    const pendingCall = connection.call('hang')

    connection[socketName].destroy(new Error('read ECONNRESET'))

    await expect(pendingCall).rejects.toMatchObject({
      message: 'the connection to the demo store was closed: run the demo again',
      outcome: 'unknown',
    })
  },
)
