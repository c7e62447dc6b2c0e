// Remote calls between the demo's processes: one JSON object per line, over a socket.

import type { Socket } from 'node:net'
import { createInterface, type Interface } from 'node:readline'
import { messageOf } from '../../core/causes.js'
import { StoreError } from '../../index.js'

interface Request {
  readonly id: number
  readonly operation: string
  readonly args: readonly unknown[]
}

type Answer =
  | { readonly id: number; readonly value?: unknown }
  | { readonly id: number; readonly failed: string; readonly outcome: 'none' | 'unknown' }

export type RpcHandlers = Readonly<Record<string, (...args: never[]) => Promise<unknown>>>

/** An error only closes the socket. `readline` repeats each error of its input, so it needs a listener too. */
function linesOf(socket: Socket): Interface {
  socket.on('error', () => socket.destroy())
  return createInterface({ input: socket }).on('error', () => {})
}

/** Serves the requests that arrive on a socket. */
export function serveRpc(socket: Socket, operations: RpcHandlers): void {
  linesOf(socket).on('line', async (line) => {
    const { id, operation, args } = JSON.parse(line) as Request
    let reply: Answer
    try {
      const run = operations[operation]
      if (run === undefined)
        throw new StoreError(`no such operation: ${operation}; please report this as a bug`, { outcome: 'none' })
      reply = { id, value: await run(...(args as never[])) }
    } catch (error) {
      reply = {
        id,
        failed: messageOf(error),
        outcome: error instanceof StoreError ? error.outcome : 'unknown',
      }
    }
    if (!socket.destroyed) socket.write(`${JSON.stringify(reply)}\n`)
  })
}

/** Returns a function that sends requests. If the socket closes, pending requests fail with an unknown outcome. */
export function rpcClient(socket: Socket): <Value>(operation: string, ...args: readonly unknown[]) => Promise<Value> {
  const open = new Map<number, (answer: Answer) => void>()
  let lastId = 0
  socket.on('close', () => {
    for (const [id, settle] of open)
      settle({ id, failed: 'the connection to the demo store was closed: run the demo again', outcome: 'unknown' })
  })
  linesOf(socket).on('line', (line) => {
    const reply = JSON.parse(line) as Answer
    open.get(reply.id)?.(reply)
  })
  return <Value>(operation: string, ...args: readonly unknown[]) =>
    new Promise<Value>((resolve, reject) => {
      const id = ++lastId
      open.set(id, (reply) => {
        open.delete(id)
        if ('failed' in reply) reject(new StoreError(reply.failed, { outcome: reply.outcome }))
        else resolve(reply.value as Value)
      })
      socket.write(`${JSON.stringify({ id, operation, args } satisfies Request)}\n`)
    })
}
