// Reads INFO and the relevant settings of a Redis server. Any of these commands may be forbidden for this user.
// Settings are read by name, because `CONFIG GET *` would return passwords.
import { isCommandUnavailable } from '../../../stores/redis/driver/failure.js'
import { readHistoryId } from '../../../stores/redis/driver/identity.js'
import { parseInfoLines, type ServerInfo } from '../../../stores/redis/driver/info.js'
import type { SendCommand } from './client.js'

export interface ServerSnapshot {
  /** The lines of INFO; undefined when it is forbidden. */
  readonly info: ServerInfo | undefined
  /** The identity by which a cache notices restarts. Empty if the server hides it. */
  readonly identity?: string
  /** A setting; undefined when it cannot be read, or the server does not know it. */
  setting(name: string): string | undefined
}

export const UNREADABLE_SETTING_TEXT = 'unknown: not readable by this user'

const SETTINGS = [
  'maxmemory',
  'maxmemory-policy',
  'appendonly',
  'appendfsync',
  'save',
  'min-replicas-to-write',
  'min-replicas-max-lag',
  'timeout',
  'tcp-keepalive',
  'client-output-buffer-limit',
  'cluster-node-timeout',
] as const

export async function readServerSnapshot(send: SendCommand): Promise<ServerSnapshot> {
  const [info, ...values] = await Promise.all([readInfo(send), ...SETTINGS.map((name) => readSetting(send, name))])
  const settings = new Map(SETTINGS.map((name, i) => [name as string, values[i]]))
  const identity = await readHistoryId((section) => send('info', section))
  return { info, identity, setting: (name) => settings.get(name) }
}

const readInfo = (send: SendCommand) => readIfAllowed(async () => parseInfoLines(String(await send('info'))))

const readSetting = (send: SendCommand, name: string) =>
  readIfAllowed(async () => parseMapReply(await send('config', 'get', name)).get(name))

export async function readIfAllowed<Value>(read: () => Promise<Value>): Promise<Value | undefined> {
  try {
    return await read()
  } catch (error) {
    if (isCommandUnavailable(error)) return undefined
    throw error
  }
}

/** Parses a map reply, which is a flat list in RESP2 and a Map or an object in RESP3. */
export function parseMapReply(reply: unknown): Map<string, string> {
  if (reply instanceof Map) return new Map([...reply].map(([name, value]) => [String(name), String(value)]))
  if (!Array.isArray(reply)) return parseMapReply(new Map(Object.entries((reply ?? {}) as object)))
  const fields = new Map<string, string>()
  for (let i = 0; i + 1 < reply.length; i += 2) fields.set(String(reply[i]), String(reply[i + 1]))
  return fields
}
