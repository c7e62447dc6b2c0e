// Sends a request to one chosen member of an etcd cluster, such as for that member's status.
//
// With authentication, older releases of etcd serve the status, the members and the alarms to any client. Newer ones
// require a login, and some of them serve the status only to root.
import { messageOf } from '../../../core/causes.js'
import { systemClock } from '../../../core/clock.js'
import type { EtcdConnection } from '../../../stores/etcd/driver/client.js'
import { Gateway } from '../../../stores/etcd/driver/gateway.js'
import { CONNECT_TIMEOUT_MS } from '../unreachable.js'

export const STATUS_PATH = '/maintenance/status'

const isDenied = (text: string): boolean => /user name is empty|permission denied/.test(text)

/** Resolves with undefined if the member requires a login for this request. */
export async function queryMemberWithoutLogin<Reply>(
  endpoint: string,
  path: string,
  body: object = {},
): Promise<Reply | undefined> {
  const init = { method: 'POST', body: JSON.stringify(body), signal: AbortSignal.timeout(CONNECT_TIMEOUT_MS) }
  const response = await fetch(`${endpoint}/v3${path}`, init)
  const text = await response.text()
  if (response.status === 200) return JSON.parse(text) as Reply
  if (isDenied(text)) return undefined
  throw new Error(`HTTP ${response.status}: ${text.slice(0, 200)}`)
}

/**
 * Resolves with undefined if the user may not send this request. Logs in only if the member requires it, because a
 * login needs a leader, and a member without a leader can still report its status.
 */
export async function queryMember<Reply>(
  connection: EtcdConnection,
  endpoint: string,
  path: string,
  body: object = {},
): Promise<Reply | undefined> {
  const reply = await queryMemberWithoutLogin<Reply>(endpoint, path, body)
  if (reply !== undefined) return reply

  const gateway = new Gateway({ ...connection, endpoints: [endpoint] }, systemClock)
  try {
    return await gateway.read<Reply>(
      `a request for ${path}`,
      path,
      body,
      gateway.createDeadline({ timeoutMs: CONNECT_TIMEOUT_MS }),
    )
  } catch (error) {
    if (isDenied(messageOf(error))) return undefined
    throw error
  } finally {
    gateway.close()
  }
}
