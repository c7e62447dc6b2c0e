// `tcpProxy` between a client and an echo server: what each side sees during each fault, and after `heal`.
import { connect, createServer, type Server, type Socket } from 'node:net'
import { afterEach, describe, expect, it } from 'vitest'
import { type TcpProxy, tcpProxy } from '../../src/testing/proxy.js'
import { waitUntil } from '../servers/waiting.js'

const cleanUps: (() => unknown)[] = []
afterEach(async () => {
  for (const cleanUp of cleanUps.splice(0).reverse()) await cleanUp()
})

interface EchoServer {
  port: number
  /** Everything that the server has received, on all connections. */
  received: () => string
  /** The open connections. */
  sockets: Set<Socket>
  listener: Server
}

async function startEchoServer(): Promise<EchoServer> {
  let received = ''
  const sockets = new Set<Socket>()
  const listener = createServer((socket) => {
    sockets.add(socket)
    socket.on('error', () => {})
    socket.on('close', () => sockets.delete(socket))
    socket.on('data', (data) => {
      received += data
      socket.write(data)
    })
  })

  await new Promise<void>((resolve) => listener.listen(0, '127.0.0.1', resolve))
  cleanUps.push(() => {
    for (const socket of sockets) socket.destroy()
    return new Promise((resolve) => listener.close(resolve))
  })

  const address = listener.address()
  if (address === null || typeof address === 'string') throw new Error('no port')
  return { port: address.port, received: () => received, sockets, listener }
}

/** The client's `closedBy` is empty while it is connected, then `'end'` after a clean close, or else an error code. */
async function connectClient(proxy: TcpProxy) {
  const socket = connect(proxy.port, proxy.host)
  cleanUps.push(() => socket.destroy())

  const client = { socket, received: '', closedBy: '' }
  socket.on('data', (data) => {
    client.received += data
  })
  socket.on('end', () => {
    client.closedBy ||= 'end'
  })
  socket.on('error', (error: NodeJS.ErrnoException) => {
    client.closedBy ||= error.code ?? 'error'
  })

  await waitUntil('the client is connected', () => !socket.connecting)
  return client
}

async function setUp() {
  const server = await startEchoServer()
  const proxy = await tcpProxy({ port: server.port })
  cleanUps.push(() => proxy.close())
  return { server, proxy }
}

/** Waits for an echo on a new connection. That also gives data which was sent earlier the time to arrive. */
async function expectRoundTrip(proxy: TcpProxy): Promise<void> {
  const client = await connectClient(proxy)
  client.socket.write('hello')
  await waitUntil('a new connection gets its echo', () => client.received === 'hello')
  client.socket.destroy()
}

/** Lets time pass without affecting `proxy`, by a round trip through a second proxy and server that have no faults. */
async function waitForSeparateRoundTrip(proxy: TcpProxy): Promise<void> {
  const { proxy: separateProxy } = await setUp()
  expect(separateProxy.port).not.toBe(proxy.port)
  await expectRoundTrip(separateProxy)
}

describe('tcpProxy', () => {
  it('without faults, the proxy forwards data and the end of the stream, and counts the traffic', async () => {
    const { server, proxy } = await setUp()
    const client = await connectClient(proxy)

    client.socket.write('one')
    await waitUntil('the echo arrives', () => client.received === 'one')
    client.socket.end('two')
    await waitUntil('the server ends the stream too', () => client.closedBy === 'end')
    expect(client.received).toBe('onetwo')
    expect(server.received()).toBe('onetwo')

    await waitUntil('the connection is closed', () => proxy.counts.open === 0)
    expect(proxy.counts).toEqual({
      accepted: 1,
      open: 0,
      reset: 0,
      bytesToServer: 6,
      bytesToClient: 6,
      bytesSwallowed: 0,
    })
  })

  it('the proxy forwards a message that is larger than any socket buffer', async () => {
    const { proxy } = await setUp()
    const client = await connectClient(proxy)
    const byteCount = 20_000_000

    client.socket.write(Buffer.alloc(byteCount, 'x'))

    await waitUntil('the whole echo arrives', () => client.received.length === byteCount)
    expect(proxy.counts.bytesToClient).toBe(byteCount)
  })

  it('the proxy applies backpressure to the client when the server stops reading', async () => {
    const { server, proxy } = await setUp()
    const client = await connectClient(proxy)
    await waitUntil('the server has the connection', () => server.sockets.size === 1)
    for (const socket of server.sockets) socket.pause()

    client.socket.write(Buffer.alloc(100_000_000, 'x'))
    // Waits until the proxy has forwarded nothing for ten round trips.
    let previousByteCount = -1
    while (proxy.counts.bytesToServer !== previousByteCount) {
      previousByteCount = proxy.counts.bytesToServer
      for (let i = 0; i < 10; i++) await waitForSeparateRoundTrip(proxy)
    }

    // The socket buffers take some of the data, but less than half.
    expect(proxy.counts.bytesToServer).toBeLessThan(50_000_000)
  })

  it('hang still accepts connections, but forwards their data only after heal', async () => {
    const { server, proxy } = await setUp()
    const oldClient = await connectClient(proxy)

    proxy.hang()
    const newClient = await connectClient(proxy)
    oldClient.socket.write('a')
    newClient.socket.write('b')
    await waitUntil('both connections are accepted', () => proxy.counts.open === 2)
    await waitForSeparateRoundTrip(proxy) // without the fault, the data would arrive in this time
    expect(server.received()).toBe('')
    expect(proxy.counts.bytesToServer).toBe(0)

    proxy.heal()
    await waitUntil('both clients get their echo', () => oldClient.received === 'a' && newClient.received === 'b')
  })

  it("hang('toClient') forwards requests, and holds back replies until heal", async () => {
    const { server, proxy } = await setUp()
    const client = await connectClient(proxy)

    proxy.hang('toClient')
    client.socket.write('a')
    await waitUntil('the server receives the request', () => server.received() === 'a')
    expect(client.received).toBe('')

    proxy.heal()
    await waitUntil('the reply arrives', () => client.received === 'a')
  })

  it('a reset by the server during hang reaches the client only after heal', async () => {
    const { server, proxy } = await setUp()
    const oldClient = await connectClient(proxy)
    await waitUntil('the server has the connection', () => server.sockets.size === 1)

    proxy.hang()
    for (const socket of server.sockets) socket.resetAndDestroy()
    await waitUntil('the server has lost the connection', () => server.sockets.size === 0)
    const newClient = await connectClient(proxy)
    newClient.socket.write('a')
    expect(oldClient.closedBy).toBe('')

    proxy.heal()
    await waitUntil('the old client sees the reset', () => oldClient.closedBy === 'ECONNRESET')
    await waitUntil('the new client gets its echo', () => newClient.received === 'a')
  })

  it("halfOpen('server') drops the server's side, and the client notices nothing until heal resets it", async () => {
    const { server, proxy } = await setUp()
    const client = await connectClient(proxy)
    client.socket.write('a')
    await waitUntil('the echo arrives', () => client.received === 'a')

    proxy.halfOpen('server')
    await waitUntil('the server has lost the connection', () => server.sockets.size === 0)
    client.socket.write('lost')
    await expectRoundTrip(proxy)
    expect(client.received).toBe('a')
    expect(client.closedBy).toBe('')

    proxy.heal()
    await waitUntil('the client sees the reset', () => client.closedBy === 'ECONNRESET')
    expect(server.received()).not.toContain('lost')
  })

  it("halfOpen('client') drops the client's side, and the server keeps its connection until heal", async () => {
    const { server, proxy } = await setUp()
    const client = await connectClient(proxy)
    await waitUntil('the server has the connection', () => server.sockets.size === 1)
    const [serverSocket] = server.sockets

    proxy.halfOpen('client')
    await waitUntil('the client sees the reset', () => client.closedBy === 'ECONNRESET')
    await expectRoundTrip(proxy)
    expect(serverSocket?.destroyed).toBe(false)

    proxy.heal()
    await waitUntil('the server sees the reset', () => server.sockets.size === 0)
  })

  it('cut resets both sides of an open connection, and does not affect later connections', async () => {
    const { server, proxy } = await setUp()
    const client = await connectClient(proxy)
    await waitUntil('the server has the connection', () => server.sockets.size === 1)

    proxy.cut()

    await waitUntil('both sides see the reset', () => client.closedBy === 'ECONNRESET' && server.sockets.size === 0)
    await expectRoundTrip(proxy)
    expect(proxy.counts.reset).toBe(1)
  })

  it('refuse resets new connections until heal, and does not affect open ones', async () => {
    const { proxy } = await setUp()
    const oldClient = await connectClient(proxy)

    proxy.refuse()
    const newClient = await connectClient(proxy)
    await waitUntil('the new client sees the reset', () => newClient.closedBy === 'ECONNRESET')
    oldClient.socket.write('a')
    await waitUntil('the old client gets its echo', () => oldClient.received === 'a')

    proxy.heal()
    await expectRoundTrip(proxy)
  })

  it('slow delays data in both directions, and heal delivers delayed chunks early and in order', async () => {
    const { proxy } = await setUp()
    const client = await connectClient(proxy)

    proxy.slow(200)
    const startMs = performance.now()
    client.socket.write('a')
    await waitUntil('the echo arrives', () => client.received === 'a')
    expect(performance.now() - startMs).toBeGreaterThanOrEqual(390) // 200 ms each way, with 10 ms of tolerance

    // This delay outlasts the test, so only `heal` can deliver the two chunks.
    proxy.slow(600_000, 'toServer')
    client.socket.write('b')
    await waitForSeparateRoundTrip(proxy)
    client.socket.write('c')
    expect(client.received).toBe('a')

    proxy.heal()
    await waitUntil('the delayed chunks arrive in order', () => client.received === 'abc')
  })

  it('swallowReplies forwards requests but drops replies, and heal resets only connections that lost one', async () => {
    const { server, proxy } = await setUp()
    const idleClient = await connectClient(proxy)
    const activeClient = await connectClient(proxy)

    proxy.swallowReplies()
    activeClient.socket.write('applied')
    await waitUntil('the reply is swallowed', () => proxy.counts.bytesSwallowed === 'applied'.length)
    expect(server.received()).toBe('applied')
    expect(activeClient.received).toBe('')
    expect(activeClient.closedBy).toBe('')

    proxy.heal()
    await waitUntil('the active client sees the reset', () => activeClient.closedBy === 'ECONNRESET')
    idleClient.socket.write('a')
    await waitUntil('the idle client gets its echo', () => idleClient.received === 'a')
  })

  it('the proxy disconnects clients while the server is down, and works again when it is back', async () => {
    const { server, proxy } = await setUp()

    await new Promise((resolve) => server.listener.close(resolve))
    const client = await connectClient(proxy)
    await waitUntil('the client is disconnected', () => client.closedBy !== '')

    await new Promise<void>((resolve) => server.listener.listen(server.port, '127.0.0.1', resolve))
    await expectRoundTrip(proxy)
  })

  it('tcpProxy rejects a port that is in use, and close resets open connections and frees the port', async () => {
    const { proxy, server } = await setUp()
    const client = await connectClient(proxy)
    await expect(tcpProxy({ port: server.port, listenPort: proxy.port })).rejects.toThrow(/EADDRINUSE/)

    await proxy.close()
    await waitUntil('the client sees the reset', () => client.closedBy === 'ECONNRESET')

    const proxyOnSamePort = await tcpProxy({ port: server.port, listenPort: proxy.port })
    cleanUps.push(() => proxyOnSamePort.close())
    await expectRoundTrip(proxyOnSamePort)
  })

  it("a reset by the client closes the proxy's connection to the server", async () => {
    const { server, proxy } = await setUp()
    const client = await connectClient(proxy)
    client.socket.write('one')
    await waitUntil('the echo arrives', () => client.received === 'one')

    client.socket.resetAndDestroy()

    await waitUntil('the server has lost the connection', () => server.sockets.size === 0)
    expect(proxy.counts).toMatchObject({ open: 0, reset: 1 })
  })
})
