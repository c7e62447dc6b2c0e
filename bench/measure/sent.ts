// Counts the commands that one Redis client sends. The server's own counter would also include the commands that
// scripts execute.
import type { Redis } from 'ioredis5'

/** Starts counting, and returns a function that reads the count. */
export function countSent(client: Redis): () => number {
  const send = client.sendCommand.bind(client)
  let sent = 0
  client.sendCommand = (...args) => {
    sent++
    return send(...args)
  }
  return () => sent
}
