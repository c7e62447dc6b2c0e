// The server of `holdfast ui`. It has no login, so it accepts only requests from the same computer.
import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import { messageOf } from '../../core/causes.js'
import { createUiHandler, sendNodeResponse } from '../../ui/create-ui.js'
import type { Dashboard } from '../../ui/dashboard.js'
import { errorResponse } from '../../ui/routes.js'
import { CliError, EXIT } from '../exit.js'

/**
 * The accepted Host headers. This blocks DNS rebinding: if a website points its own name at 127.0.0.1, the browser
 * sends that name as the Host. Any port is accepted, because a tunnel may change it.
 */
const OWN_HOST = /^(localhost|127\.0\.0\.1|\[::1\])(:\d+)?$/i

/** Returns the port. The server runs until the process exits. */
export async function listen(dashboard: Dashboard, port: number): Promise<number> {
  // Every command loads this file. From Node 22 on, importing node:http also loads undici, which takes as long as
  // starting Node.
  const { createServer } = await import('node:http')
  const ui = createUiHandler(dashboard)
  const server = createServer((request, response) => {
    if (OWN_HOST.test(request.headers.host ?? '')) ui(request, response)
    else sendNodeResponse(errorResponse(403, 'Open this page as http://localhost.'), response)
  })
  try {
    await once(server.listen(port, '127.0.0.1'), 'listening')
  } catch (cause) {
    const message = `cannot listen on port ${port} (${messageOf(cause)}): choose another with --port`
    throw new CliError(EXIT.unavailable, message, { cause })
  }
  return (server.address() as AddressInfo).port
}
