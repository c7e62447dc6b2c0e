// The traffic that a proxy sends to an HTTP server during its shutdown.
import { once } from 'node:events'
import { connect, type Socket } from 'node:net'
import { waitUntil } from './waiting.js'

const connectTo = (url: string): Socket => connect(Number(new URL(url).port), '127.0.0.1')

/**
 * Sends one HEAD request after another on one connection. The next request is always half sent, so the connection is
 * never idle. Resolves after the first response.
 */
export async function startKeepAliveTraffic(url: string): Promise<{ lastResponse: Promise<string> }> {
  const head = `HEAD ${new URL(url).pathname} HTTP/1.1\r\nHost: shop\r\n`
  const socket = connectTo(url).on('error', () => {})
  let last = ''
  socket.on('data', (response) => {
    last = String(response)
    if (!/^connection: close/im.test(last)) socket.write(`\r\n${head}`)
  })
  const lastResponse = new Promise<string>((resolve) => socket.on('close', () => resolve(last)))
  socket.write(`${head}\r\n${head}`)
  await once(socket, 'data')
  return { lastResponse }
}

export async function waitUntilNotListening(url: string): Promise<void> {
  await waitUntil('the server has stopped listening', () => {
    const socket = connectTo(url)
    return once(socket, 'connect')
      .then(() => false, Boolean)
      .finally(() => socket.destroy())
  })
}
