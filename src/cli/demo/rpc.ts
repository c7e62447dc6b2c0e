// Remote calls between the demo's processes: one JSON object per line, over a socket.

import type { Socket } from 'node:net'
import { createInterface, type Interface } from 'node:readline'
import { messageOf } from '../../core/causes.js'
import { StoreError } from '../../index.js'

interface RpcRequest {
  readonly id: number
  readonly operation: string
  readonly args: readonly unknown[]
}

/** `failed` is an error message. As in `StoreError`, `outcome` says whether the operation may have taken effect. */
type RpcReply =
  | { readonly id: number; readonly value?: unknown }
  | { readonly id: number; readonly failed: string; readonly outcome: 'none' | 'unknown' }

export type RpcHandlers = Readonly<Record<string, (...args: never[]) => Promise<unknown>>>

/** An error only closes the socket. `readline` repeats each error of its input, so it needs a listener too. */
function createLineReader(socket: Socket): Interface {
  socket.on('error', () => socket.destroy())
  return createInterface({ input: socket }).on('error', () => {})
}

export function serveRpc(socket: Socket, operations: RpcHandlers): void {
  createLineReader(socket).on('line', async (line) => {
    const { id, operation, args } = JSON.parse(line) as RpcRequest
    let reply: RpcReply
    try {
      const handler = operations[operation]
      if (handler === undefined)
        throw new StoreError(`no such operation: ${operation}; please report this as a bug`, { outcome: 'none' })
      reply = { id, value: await handler(...(args as never[])) }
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

export function rpcClient(socket: Socket): <Value>(operation: string, ...args: readonly unknown[]) => Promise<Value> {
  const pendingById = new Map<number, (reply: RpcReply) => void>()
  let lastId = 0

  socket.on('close', () => {
    for (const [id, settle] of pendingById)
      settle({ id, failed: 'the connection to the demo store was closed: run the demo again', outcome: 'unknown' })
  })
  createLineReader(socket).on('line', (line) => {
    const reply = JSON.parse(line) as RpcReply
    pendingById.get(reply.id)?.(reply)
  })

  return <Value>(operation: string, ...args: readonly unknown[]) =>
    new Promise<Value>((resolve, reject) => {
      const id = ++lastId
      pendingById.set(id, (reply) => {
        pendingById.delete(id)
        if ('failed' in reply) reject(new StoreError(reply.failed, { outcome: reply.outcome }))
        else resolve(reply.value as Value)
      })
      socket.write(`${JSON.stringify({ id, operation, args } satisfies RpcRequest)}\n`)
    })
}
