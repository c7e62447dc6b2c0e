// Helpers for tests of an HTTP server's graceful shutdown, during which a proxy keeps sending requests.
import { once } from 'node:events'
import { connect, type Socket } from 'node:net'
import { waitUntil } from './waiting.js'

const connectTo = (url: string): Socket => connect(Number(new URL(url).port), '127.0.0.1')

/**
 * Sends one HEAD request after another on one connection. The next request is always half sent, so the connection is
 * never idle. Resolves after the first response. `lastResponse` resolves when the connection closes.
 */
export async function startKeepAliveTraffic(url: string): Promise<{ lastResponse: Promise<string> }> {
  // The blank line that would complete the request is missing.
  const unfinishedRequest = `HEAD ${new URL(url).pathname} HTTP/1.1\r\nHost: shop\r\n`
  const socket = connectTo(url).on('error', () => {})

  let latestResponse = ''
  socket.on('data', (response) => {
    latestResponse = String(response)
    if (!/^connection: close/im.test(latestResponse)) socket.write(`\r\n${unfinishedRequest}`)
  })
  const lastResponse = new Promise<string>((resolve) => socket.on('close', () => resolve(latestResponse)))

  socket.write(`${unfinishedRequest}\r\n${unfinishedRequest}`)
  await once(socket, 'data')
  return { lastResponse }
}

export async function waitUntilNotListening(url: string): Promise<void> {
  await waitUntil('the server has stopped listening', () => {
    const socket = connectTo(url)
    // True if the connection attempt fails.
    return once(socket, 'connect')
      .then(() => false, Boolean)
      .finally(() => socket.destroy())
  })
}
