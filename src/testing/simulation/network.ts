// The network between the processes and the store. A request or a reply can be lost, duplicated, or delayed by many
// ttls. A call can also fail with an unknown outcome. A request still arrives after its caller has given up.
import { StoreError } from '../../core/errors.js'
import type { Grant, LeaseStore, WatchOptions } from '../../protocol/contract.js'
import type { KubernetesLease, KubernetesLeases } from '../../stores/kubernetes/driver/client.js'
import type { VersionedBackend } from '../../stores/shared/versioned/backend.js'
import type { EventQueue } from './event-queue.js'
import type { Fact } from './history.js'
import type { SimulatedProcess } from './process.js'
import { RandomStream } from './random-stream.js'
import type { Sender, SimulatedServer } from './server.js'

/**
 * How bad the network is: probabilities for each message.
 * @deprecated The simulation is internal to Holdfast's own tests.
 */
export interface NetworkFaults {
  /** A request never arrives. */
  readonly lost: number
  /** A request is applied, but its response never arrives. */
  readonly replyLost: number
  /** A request arrives twice. */
  readonly twice: number
  /** A request is delayed. */
  readonly late: number
  /** A response is delayed. */
  readonly replyLate: number
  /** The longest delay of a late message, in ms. */
  readonly lateMsMax: number
}

/** A good network. */
export const NO_NETWORK_FAULTS: NetworkFaults = { lost: 0, replyLost: 0, twice: 0, late: 0, replyLate: 0, lateMsMax: 0 }

/** The delays of one request, of its duplicate and of its reply. Undefined means that this message never arrives. */
interface Fate {
  readonly requestMs: number | undefined
  readonly copyMs: number | undefined
  readonly replyMs: number | undefined
  /**
   * If true, a lost message resets the connection, so the call fails early. If false, the sender waits for its timeout.
   */
  readonly resets: boolean
}

export class SimulatedNetwork {
  faults: NetworkFaults = NO_NETWORK_FAULTS
  /**
   * Maps a process to the time until which all replies to that process are dropped. Its requests still arrive. The map
   * key is the slot: the index of the process, which stays the same after a restart.
   */
  readonly repliesDroppedUntilMs = new Map<number, number>()
  /**
   * The processes that are cut off from the store, by slot. With `vanish` their messages are dropped. Otherwise the
   * messages are held back until `untilMs`.
   */
  readonly partitions = new Map<number, { readonly untilMs: number; readonly vanish: boolean }>()
  readonly #schedule: EventQueue
  readonly #server: SimulatedServer
  readonly #seed: string
  readonly #name: string
  readonly #record: (fact: Fact) => void
  #sent = 0
  readonly #counts = new Map<string, number>()
  /** The unanswered calls and open watches. A restart of the store resets their connections. */
  readonly #open = new Set<(error: StoreError) => void>()

  /**
   * In a quorum, each node has its own network, and `name` identifies the node. With a single store, `name` is empty.
   */
  constructor(schedule: EventQueue, server: SimulatedServer, seed: string, record: (fact: Fact) => void, name = '') {
    this.#schedule = schedule
    this.#server = server
    this.#seed = seed + name
    this.#name = name
    this.#record = record
  }

  /** The store goes down: connections are reset, and replies in flight are lost. */
  resetConnections(): void {
    for (const reset of [...this.#open]) reset(new StoreError('the connection was reset', { outcome: 'unknown' }))
  }

  /** The store as one process sees it. */
  storeFor(process: SimulatedProcess, onSend: (key: string, claim: string) => void): LeaseStore {
    const server = this.#server
    const call = <Answer>(operation: string, key: string, serve: (by: Sender) => Promise<unknown>) =>
      this.#call<Answer>(process, operation, key, serve)
    return {
      name: 'simulated',
      contract: 1,
      capabilities: server.store.capabilities,
      acquire: (request) => call('acquire', request.key, (by) => server.acquire(request, by)),
      renew: (requests) => {
        for (const { key, claim, succeeds } of requests) {
          onSend(key, claim)
          if (succeeds === undefined) continue
          const { claim: before, token } = succeeds
          this.#record({ is: 'succeeds', atMs: this.#schedule.nowMs, process: process.name, key, claim, token, before })
        }
        return call('renew', requests[0]?.key ?? '', (by) => server.renew(requests, by))
      },
      release: (grant) => call('release', grant.key, (by) => server.release(grant, by)),
      withdraw: (key, claim) => call('withdraw', key, (by) => server.withdraw(key, claim, by)),
      revoke: (key, { force = false } = {}) => call('revoke', key, (by) => server.revoke(key, force, by)),
      inspect: (key) => call('inspect', key, () => server.store.inspect(key)),
      async *list() {},
      watch: (key, options) => this.#watch(process, key, options, (name, how) => server.store.watch?.(name, how) ?? []),
      serverId: () => call('serverId', '', async () => this.#name),
      keptForMs: () => call('keptForMs', '', async () => server.keptForMs),
      close: async () => {},
    }
  }

  /** The versioned records of a store without a clock, as one process sees them. */
  recordsFor(process: SimulatedProcess): VersionedBackend {
    const { register } = this.#server
    const subscribe = (key: string, { signal }: { signal: AbortSignal }) =>
      register.connect().watch?.(key, signal) ?? []
    return {
      read: (key) => this.#call(process, 'read', key, async () => register.read(key)),
      write: (key, record, over, kind) =>
        this.#call(process, `write ${kind}`, key, async () => register.write(key, record, over, kind)),
      async *list() {},
      watch: (key, signal) => this.#watch(process, key, { claim: key, signal }, subscribe),
      close: async () => {},
    }
  }

  /** The Kubernetes API for Lease objects, as one process sees it. */
  leasesFor(process: SimulatedProcess): KubernetesLeases {
    const { leases } = this.#server
    const call = (operation: string, key: string, serve: () => KubernetesLease) =>
      this.#call<KubernetesLease>(process, operation, key, async () => serve())
    return {
      readNamespacedLease: ({ name }) => call('get', name, () => leases.read(name)),
      createNamespacedLease: ({ body }) => call('create', body.metadata?.name ?? '', () => leases.create(body)),
      replaceNamespacedLease: ({ name, body }) => call('update', name, () => leases.replace(name, body)),
      listNamespacedLease: async () => ({ items: [] }),
    }
  }

  /**
   * Sends a write to a register, which is the data that a lease protects. The write has no reply, and may be late, lost
   * or duplicated.
   */
  write(process: SimulatedProcess, register: 'plain' | 'fenced', grant: Grant): void {
    const fate = this.#fate(process, `write-${register}`, grant.key)
    const arrive = (copy: boolean) => () =>
      this.#server.write(register, grant, { process: process.name, copy, sent: 0 })
    if (fate.requestMs !== undefined) this.#schedule.after(fate.requestMs, arrive(false), true)
    if (fate.copyMs !== undefined) this.#schedule.after(fate.copyMs, arrive(true), true)
  }

  #call<Answer>(
    process: SimulatedProcess,
    operation: string,
    key: string,
    serve: (by: Sender) => Promise<unknown>,
  ): Promise<Answer> {
    const fate = this.#fate(process, operation, key)
    const sender = { process: process.name, sent: ++this.#sent }
    return new Promise<Answer>((resolve, reject) => {
      const back = (settle: () => void) => {
        if (!this.#open.delete(reset)) return
        process.deliver('message', settle)
      }
      const reset = (error: StoreError) => this.#schedule.after(1, () => back(() => reject(error)))
      this.#open.add(reset)

      const reply = (settle: () => void) => {
        const isMute = (this.repliesDroppedUntilMs.get(process.slot) ?? 0) > this.#schedule.nowMs
        const backMs = isMute ? undefined : this.#throughCut(process, fate.replyMs)
        if (backMs !== undefined) this.#schedule.after(backMs, () => back(settle))
        else if (fate.resets)
          reset(new StoreError(`${operation}: the connection broke before the reply`, { outcome: 'unknown' }))
        else this.#open.delete(reset)
      }
      const arrive = () => {
        if (!this.#server.isUp) {
          if (fate.resets) reset(new StoreError(`${operation}: connection refused`, { outcome: 'none' }))
          else this.#open.delete(reset)
          return
        }
        serve({ ...sender, copy: false }).then(
          (answer) => reply(() => resolve(answer as Answer)),
          (error) => reply(() => reject(error)),
        )
      }
      if (fate.requestMs !== undefined) this.#schedule.after(fate.requestMs, arrive)
      else if (fate.resets) reset(new StoreError(`${operation}: could not connect`, { outcome: 'none' }))
      else this.#open.delete(reset)
      if (fate.copyMs !== undefined)
        this.#schedule.after(fate.copyMs, () => {
          if (this.#server.isUp) serve({ ...sender, copy: true }).catch(() => {})
        })
    })
  }

  /** Wake-ups cross the network too, and a lost one is not sent again (G8). */
  async *#watch(
    process: SimulatedProcess,
    key: string,
    { claim, signal }: WatchOptions,
    wakeUps: (key: string, options: WatchOptions) => AsyncIterable<unknown> | Iterable<never>,
  ): AsyncGenerator<undefined> {
    const atStore = new AbortController()
    let pending = false
    let broken: StoreError | undefined
    let wake: (() => void) | undefined
    const resume = () => wake?.()
    const onWakeUp = () => {
      pending = true
      resume()
    }
    const reset = (error: StoreError) => {
      atStore.abort(null)
      this.#open.delete(reset)
      this.#schedule.after(1, () =>
        process.deliver('message', () => {
          broken = error
          resume()
        }),
      )
    }
    const subscribe = async () => {
      if (!this.#server.isUp) return reset(new StoreError('watch: connection refused', { outcome: 'none' }))
      for await (const _ of wakeUps(key, { claim, signal: atStore.signal })) {
        const { requestMs } = this.#fate(process, 'hint', key)
        const delayMs = this.#throughCut(process, requestMs)
        if (delayMs !== undefined) this.#schedule.after(delayMs, () => process.deliver('message', onWakeUp))
      }
    }
    const { requestMs } = this.#fate(process, 'watch', key)
    if (requestMs !== undefined) this.#schedule.after(requestMs, () => !atStore.signal.aborted && void subscribe())
    this.#open.add(reset)
    signal.addEventListener('abort', resume)
    try {
      while (!signal.aborted) {
        if (broken !== undefined) throw broken
        if (pending) {
          pending = false
          yield
          continue
        }
        await new Promise<void>((resolve) => {
          wake = resolve
        })
      }
    } finally {
      signal.removeEventListener('abort', resume)
      this.#open.delete(reset)
      this.#schedule.after(this.#delay(new RandomStream(this.#seed, process.name, 'unwatch', claim)), () =>
        atStore.abort(null),
      )
    }
  }

  #fate(process: SimulatedProcess, operation: string, key: string): Fate {
    const name = `${process.name} ${operation} ${key}`
    const count = (this.#counts.get(name) ?? 0) + 1
    this.#counts.set(name, count)
    const draws = new RandomStream(this.#seed, name, count)
    const { lost, replyLost, twice, late, replyLate, lateMsMax } = this.faults
    const fault = (what: string) => this.#recordFault(process, what, `${operation} ${count} of ${key}`)
    const delay = (isLate: boolean) => {
      const ms = this.#delay(draws)
      if (!isLate) return ms
      fault('late')
      return ms + draws.unit() * draws.unit() * lateMsMax
    }
    const resets = draws.chance(0.4)
    if (draws.chance(lost)) {
      fault('lost')
      return { requestMs: undefined, copyMs: undefined, replyMs: undefined, resets }
    }
    const requestMs = this.#throughCut(process, delay(draws.chance(late)))
    const isReplyLost = draws.chance(replyLost)
    if (isReplyLost) fault('reply lost')
    const isTwice = draws.chance(twice) && requestMs !== undefined
    if (isTwice) fault('twice')
    return {
      requestMs,
      copyMs: isTwice ? requestMs + delay(false) + draws.unit() * draws.unit() * lateMsMax : undefined,
      replyMs: isReplyLost ? undefined : delay(draws.chance(replyLate)),
      resets,
    }
  }

  #delay(draws: RandomStream): number {
    const share = draws.unit()
    return share < 0.9 ? 0.2 + 2 * draws.unit() : 2 + 40 * draws.unit()
  }

  /**
   * Adjusts the delay of a message while the process is cut off from the store. If the cut drops messages, the result
   * is undefined. If the cut holds messages back, the rest of the cut's duration is added to the delay.
   */
  #throughCut(process: SimulatedProcess, ms: number | undefined): number | undefined {
    const cut = this.partitions.get(process.slot)
    if (cut === undefined || ms === undefined || cut.untilMs <= this.#schedule.nowMs) return ms
    return cut.vanish ? undefined : cut.untilMs - this.#schedule.nowMs + ms
  }

  #recordFault(process: SimulatedProcess, fault: string, about: string): void {
    this.#record({ is: 'fault', atMs: this.#schedule.nowMs, fault, process: process.name, about })
  }
}
