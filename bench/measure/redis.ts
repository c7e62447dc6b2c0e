// Starts a Redis server for the benchmarks, connects clients to it, and measures their commands and its CPU time.
import { Redis } from 'ioredis5'
import { RedisServer } from '../../test/servers/redis.js'
import type { Defer } from '../harness/benchmark.js'

let server: Promise<RedisServer> | undefined

/** Returns the port of the shared server, which is started once and exits with this process. */
export async function redisPort(): Promise<number> {
  server ??= RedisServer.start()
  return (await server).port
}

interface ClientOptions {
  readonly enableAutoPipelining?: boolean
}

/** Opens a connection, which the subject's cleanup closes. */
export type Connect = (defer: Defer, options?: ClientOptions) => Promise<Redis>

export function redisAt(port: number, defer: Defer, options: ClientOptions = {}): Redis {
  const client = new Redis(port, '127.0.0.1', options)
  defer(() => client.disconnect())
  return client
}

export const localRedis: Connect = async (defer, options) => redisAt(await redisPort(), defer, options)

export const autoPipelined =
  (connect: Connect): Connect =>
  (defer) =>
    connect(defer, { enableAutoPipelining: true })

/** Returns a function that creates clients like those of `connect`, which is what Holdfast's setup takes. */
export async function clientFactory(connect: Connect, defer: Defer): Promise<() => Redis> {
  const client = await connect(defer)
  return () => client.duplicate()
}

export const emptyRedis: Connect = async (defer) => {
  const client = await localRedis(defer)
  await client.flushall()
  return client
}

/** Returns the CPU time that the server has used so far, as reported by `INFO`. */
export async function redisCpuMs(client: Redis): Promise<number> {
  const text = await client.info('cpu')
  const seconds = (field: string) => Number(new RegExp(`${field}:([\\d.]+)`).exec(text)?.[1])
  return 1_000 * (seconds('used_cpu_user') + seconds('used_cpu_sys'))
}

/**
 * Counts the commands that all connections of this process send from now on. The server's own counter would also
 * include the commands that scripts execute.
 */
export function countCommands(defer: Defer): () => number {
  const { sendCommand } = Redis.prototype
  let sent = 0
  Redis.prototype.sendCommand = function (...args) {
    sent++
    return sendCommand.apply(this, args)
  }
  defer(() => Object.assign(Redis.prototype, { sendCommand }))
  return () => sent
}
