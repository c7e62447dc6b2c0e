// One process of the application. It reaches each server through a proxy of its own, which a test can disturb.
import { type ChildProcess, fork } from 'node:child_process'
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import type { Readable } from 'node:stream'
import { expect } from 'vitest'
import { type TcpProxy, tcpProxy } from '../../src/testing/proxy.js'
import { fastStartEnv } from '../runner/fast-start.js'
import { waitUntil } from '../servers/waiting.js'
import { type LogLine, nowMs, type StoreKind } from './feature.js'
import { type Server, type Servers, serverUrl } from './servers.js'

/** Long enough for a busy machine. A test that passes never waits this long. */
export const WAIT_TIMEOUT_MS = 120_000

/** How one process differs from the others. Each feature decides what `release`, `hangs` and `scale` mean for it. */
export interface ProcessSettings {
  readonly ttlMs: number
  readonly tenant: string
  /** Release 2 has other options than release 1. */
  readonly release: 1 | 2
  /** The user's functions never settle. */
  readonly hangs: boolean
  /** The process makes one call of each feature, and exits. */
  readonly isShortLived: boolean
  /** By default, the process has to exit by itself after SIGTERM, which shows that nothing was left open. */
  readonly usesShutdownOnSignals?: boolean
  /** In a short life, the lock makes only its call that never waits. */
  readonly onlyTryHold?: boolean
  /** How long the lock `orders` is held each time. Default: 20. */
  readonly orderMs?: number
  /** In a short life, no other process runs, so this one waits until it has served all partitions. */
  readonly isAlone?: boolean
  /** The ports of a Redis Cluster, which the feature `cache` uses in place of the single server. */
  readonly clusterPorts?: readonly number[]
  /** Multiplies the number of keys. */
  readonly scale: number
  readonly clockOffsetMs: number
  /** Disturbs the way to the store's first server before the process starts. */
  injectFault?(proxy: TcpProxy): void
  /** The login at the store's server, as `name:password`. */
  readonly user?: string
}

export interface LaunchSettings extends ProcessSettings {
  readonly name: string
  readonly store: StoreKind
  readonly features: readonly string[]
}

export class AppProcess {
  readonly settings: LaunchSettings
  readonly lines: LogLine[] = []
  stderr = ''
  /** The first line of each warning in `stderr`, and when it arrived. */
  readonly warningHeadings: { readonly text: string; readonly atMs: number }[] = []
  /** Whether the machine has kept this process from running for half a second. */
  hasStalled = false
  wasKilled = false
  readonly #proxies = new Map<Server, TcpProxy>()
  #child!: ChildProcess
  #hasExited = false

  constructor(settings: LaunchSettings) {
    this.settings = settings
  }

  async start({ postgres, redis, members, address }: Servers): Promise<void> {
    for (const server of new Set([postgres, redis, ...members])) {
      const { port } = server === members[0] ? (address ?? server) : server
      this.#proxies.set(server, await tcpProxy({ port }))
    }
    this.settings.injectFault?.(this.proxyTo(members[0] as Server))
    const { name, tenant, store, user } = this.settings
    const url = (kind: StoreKind, server: Server) =>
      serverUrl(kind, this.proxyTo(server).port, kind === store ? user : undefined)
    const urls = {
      postgresUrl: url('postgres', postgres),
      redisUrl: url('redis', redis),
      mount: members[0]?.mount,
      storeUrls: members.map((member) => url(store, member)),
    }
    const argument = JSON.stringify({ ...this.settings, ...urls })
    const options = { execArgv: [], silent: true, env: { ...process.env, ...fastStartEnv() } }
    const child = fork(new URL('application/main.mjs', import.meta.url), [argument], options)
    this.#child = child
    child.stderr?.on('data', (text) => (this.stderr += text))
    createInterface(child.stderr as Readable).on('line', (text) => {
      if (text.startsWith('(node:')) this.warningHeadings.push({ text, atMs: nowMs() })
    })
    createInterface(child.stdout as Readable).on('line', (text) => {
      const line = { ...JSON.parse(text), process: name, tenant }
      if (line.type === 'stalled') this.hasStalled = true
      else this.lines.push(line)
    })
    const closed = once(child, 'close').then(() => (this.#hasExited = true))
    const started = await Promise.race([once(child, 'message'), closed])
    expect(started, this.stderr).toEqual(['started', undefined])
  }

  get hasExited(): boolean {
    return this.#hasExited
  }

  /** The bytes that this process has exchanged with all servers. */
  get bytesExchanged(): number {
    return [...this.#proxies.values()].reduce((sum, { counts }) => sum + counts.bytesToServer + counts.bytesToClient, 0)
  }

  proxyTo(server: Server): TcpProxy {
    return this.#proxies.get(server) as TcpProxy
  }

  /** Cuts the connections to `server`, and lets its address lead to `replacement`. */
  async redirect(server: Server, replacement: Server): Promise<void> {
    const proxy = this.proxyTo(server)
    await proxy.close()
    this.#proxies.set(server, await tcpProxy({ port: replacement.port, listenPort: proxy.port }))
  }

  /** Takes all connections of the application's pool. Returns the function that releases them. */
  async exhaustPool(): Promise<() => void> {
    this.#child.send('use up the pool')
    await once(this.#child, 'message')
    return () => this.#child.send('release the pool')
  }

  /** Waits for an orderly exit. A process that has closed everything exits by itself. */
  async expectCleanExit(): Promise<void> {
    await waitUntil(`the exit of ${this.settings.name}`, () => this.#hasExited, WAIT_TIMEOUT_MS)
    expect(this.#child.exitCode, this.stderr).toBe(0)
  }

  stop(): Promise<void> {
    this.#child.kill('SIGTERM')
    return this.expectCleanExit()
  }

  async kill(): Promise<void> {
    this.wasKilled = true
    this.#child?.kill('SIGKILL')
    await waitUntil(`the death of ${this.settings.name}`, () => this.#hasExited || this.#child === undefined)
    await Promise.all([...this.#proxies.values()].map((proxy) => proxy.close()))
  }
}
