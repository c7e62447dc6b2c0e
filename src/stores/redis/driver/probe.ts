// Waits for the first response on a new connection. Some clients report that they are ready without any response.
import type { Command } from './driver.js'
import { isCommandUnavailable } from './failure.js'

/** A Cluster client is ready only after it has read the slots. It needs no PING, which might go to a dead node. */
export async function probeConnection(
  isClusterClient: boolean,
  send: (command: Command) => Promise<unknown>,
): Promise<void> {
  if (isClusterClient) return
  try {
    await send(['ping'])
  } catch (error) {
    if (!isCommandUnavailable(error)) throw error // A server that forbids PING has responded too.
  }
}
