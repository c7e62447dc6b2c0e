// Starts and controls one process of the application. It reaches each server through its own proxy, so that a test can
// inject faults for this process alone.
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
  /** Release 2 uses different options from release 1. */
  readonly release: 1 | 2
  /** The application's callbacks never settle. */
  readonly hangs: boolean
  /** The process calls each feature once, and exits. */
  readonly isShortLived: boolean
  /** By default, the process has to exit by itself after SIGTERM, which shows that nothing was left open. */
  readonly usesShutdownOnSignals?: boolean
  /** Makes a short-lived process call only `tryHold`, which never waits, in the `lock` feature. */
  readonly onlyTryHold?: boolean
  /** How long the `orders` lock is held each time. Default: 20. */
  readonly orderMs?: number
  /** Tells a short-lived process that no other is running, so it waits until it has served all partitions. */
  readonly isAlone?: boolean
  /** The ports of a Redis Cluster, which the `cache` feature uses in place of the single server. */
  readonly clusterPorts?: readonly number[]
  /** Multiplies the number of keys. */
  readonly scale: number
  /** Added to `Date.now()`. */
  readonly clockOffsetMs: number
  /** Injects a fault into the proxy to the store's first server, before the process starts. */
  injectFault?(proxy: TcpProxy): void
  /** The credentials for the store's server, as `name:password`. */
  readonly user?: string
}

export interface LaunchSettings extends ProcessSettings {
  readonly name: string
  readonly store: StoreKind
  readonly features: readonly string[]
  readonly usesSetupCall: boolean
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

  async start({ postgres, redis, members, address, pooler }: Servers): Promise<void> {
    for (const server of new Set([postgres, redis, ...members])) {
      const { port } = server === members[0] ? (pooler ?? address ?? server) : server
      this.#proxies.set(server, await tcpProxy({ port }))
    }
    this.settings.injectFault?.(this.proxyTo(members[0] as Server))

    const { name, tenant, store, user } = this.settings
    const proxyUrl = (kind: StoreKind, server: Server) =>
      serverUrl(kind, this.proxyTo(server).port, kind === store ? user : undefined)
    const urls = {
      postgresUrl: proxyUrl('postgres', postgres),
      directUrl: pooler && postgres.url,
      redisUrl: proxyUrl('redis', redis),
      mount: members[0]?.mount,
      storeUrls: members.map((member) => proxyUrl(store, member)),
    }

    const settingsJson = JSON.stringify({ ...this.settings, ...urls })
    const options = { execArgv: [], silent: true, env: { ...process.env, ...fastStartEnv() } }
    const child = fork(new URL('application/main.mjs', import.meta.url), [settingsJson], options)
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
    const firstMessage = await Promise.race([once(child, 'message'), closed])
    expect(firstMessage, this.stderr).toEqual(['started', undefined])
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

  /** Closes the connections to `server`, and points its address at `replacement`. */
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

  /** Waits for exit code 0. A process exits by itself only if it has closed everything. */
  async expectCleanExit(): Promise<void> {
    await waitUntil(`the exit of ${this.settings.name}`, () => this.#hasExited, WAIT_TIMEOUT_MS)
    expect(this.#child.exitCode, this.stderr).toBe(0)
  }

  /** Sends SIGTERM, and expects a clean exit. */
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
