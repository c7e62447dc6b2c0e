// The simulated server: a store, and the data that the leases protect. The data consists of two registers for each key.
// The plain register accepts any write. The fenced register refuses a write with an outdated token. Every operation is
// recorded in the history.
import type { Clock } from '../../core/clock.js'
import { type Admission, admits } from '../../fence/fence.js'
import type { AcquireRequest, Grant, LeaseStore, RenewRequest } from '../../protocol/contract.js'
import { type MemoryStore, memoryStore } from '../../stores/memory/leases/store.js'
import { LeaseObjects } from '../lease-objects.js'
import { VersionedRegister } from '../versioned-register.js'
import type { EventQueue } from './event-queue.js'
import type { Fact, Served } from './history.js'

/** The sender of a request, and whether this is a duplicate. */
export interface Sender {
  readonly process: string
  readonly copy: boolean
  /** The sequence number of the request, in sending order. */
  readonly sent: number
}

/** How the clock of a store runs. */
export interface StoreClock {
  /** The offset from true time (the simulation's own time), in ms. */
  readonly aheadMs: number
  /** The speed relative to true time. */
  readonly rate: number
}

type At = Pick<Served, 'atMs' | 'storeMs' | 'node' | keyof Sender>

export class SimulatedServer {
  /** By how much faults have set the server's clock forward or back in total. */
  clockOffsetMs = 0
  /** False while the store is down: requests that arrive are refused or vanish. */
  isUp = true
  readonly #schedule: EventQueue
  readonly #record: (fact: Fact) => void
  readonly #clock: Clock
  readonly #localHandover: boolean
  /** The server's index in a quorum. */
  readonly #node: number | undefined
  #store: MemoryStore
  /** The data in scenarios whose store has versioned records and no clock. */
  readonly register = new VersionedRegister()
  /** The data in the Kubernetes scenario. */
  readonly leases: LeaseObjects
  #bornMs = Number.NEGATIVE_INFINITY
  /** The last recorded token of each key. */
  readonly #tokens = new Map<string, number>()
  /** The last sender of each claim. */
  readonly #senders = new Map<string, Sender>()
  readonly #registers = { plain: new Map<string, Admission>(), fenced: new Map<string, Admission>() }

  constructor(
    schedule: EventQueue,
    record: (fact: Fact) => void,
    localHandover: boolean,
    node?: number,
    clock: StoreClock = TRUE_TIME,
  ) {
    this.#localHandover = localHandover
    this.#schedule = schedule
    this.#record = record
    this.#node = node
    const nowMs = () => clock.aheadMs + schedule.nowMs * clock.rate + this.clockOffsetMs
    this.#clock = {
      monoMs: nowMs,
      wallMs: nowMs,
      setTimer: () => {
        throw new Error('the memory store sets no timers')
      },
    }
    this.#store = memoryStore({ clock: this.#clock, localHandover: this.#localHandover })
    this.leases = new LeaseObjects(nowMs)
  }

  get store(): LeaseStore {
    return this.#store
  }

  /** Erases the store's data. */
  loseData(): void {
    this.#store = memoryStore({ clock: this.#clock, localHandover: this.#localHandover })
    this.#bornMs = this.#clock.monoMs()
  }

  /** The time since the last loss of data, by the server's clock. */
  get keptForMs(): number {
    return this.#clock.monoMs() - this.#bornMs
  }

  prune(olderThanMs: number): void {
    this.#store.prune({ olderThanMs })
  }

  async acquire(request: AcquireRequest, by: Sender): Promise<unknown> {
    const at = this.#at(by)
    const answer = await this.#store.acquire(request)
    const { key, claim, ttlMs, replaces, limit, queue } = request
    this.#record({
      is: 'served',
      verb: 'acquire',
      key,
      claim,
      ttlMs,
      ...(replaces === undefined ? {} : { replaces }),
      ...(limit === undefined ? {} : { limit }),
      ...(queue === undefined ? {} : { pollMs: queue.pollMs }),
      ...at,
      answer,
    })
    this.#senders.set(claim, by)
    if (answer.is === 'granted') this.#tokens.set(key, answer.token)
    return answer
  }

  async renew(requests: readonly RenewRequest[], by: Sender): Promise<unknown> {
    const at = this.#at(by)
    const answers = await this.#store.renew(requests)
    for (const [i, { key, claim, ttlMs, succeeds, last }] of requests.entries()) {
      if (succeeds !== undefined) {
        this.#senders.set(claim, by)
        await this.#recordHandover(key, at, succeeds.claim)
      }
      this.#record({
        is: 'served',
        verb: 'renew',
        key,
        claim,
        ttlMs,
        ...at,
        answer: answers[i],
        ...(last ? { last } : {}),
      })
    }
    return answers
  }

  async release(grant: Grant, by: Sender): Promise<unknown> {
    const at = this.#at(by)
    const answer = await this.#store.release(grant)
    this.#record({ is: 'served', verb: 'release', key: grant.key, claim: grant.claim, ...at, answer })
    return answer
  }

  async withdraw(key: string, claim: string, by: Sender): Promise<void> {
    const at = this.#at(by)
    await this.#store.withdraw(key, claim)
    this.#record({ is: 'served', verb: 'withdraw', key, claim, ...at, answer: undefined })
  }

  async revoke(key: string, force: boolean, by: Sender): Promise<unknown> {
    const at = this.#at(by)
    const answer = await this.#store.revoke(key, { force })
    this.#record({ is: 'served', verb: 'revoke', key, claim: '', force, ...at, answer })
    return answer
  }

  /** Applies a write to a register. The fenced register compares tokens in the same atomic step. */
  write(kind: 'plain' | 'fenced', grant: Grant, by: Sender): void {
    const { key, token, claim } = grant
    const register = this.#registers[kind].get(key) ?? { token: 0, claim: '' }
    const over = register.token
    const admitted = kind === 'plain' || admits(register, grant)
    if (admitted) this.#registers[kind].set(key, { token, claim })
    this.#record({
      is: 'wrote',
      atMs: this.#schedule.nowMs,
      process: by.process,
      register: kind,
      key,
      claim,
      token,
      over,
      admitted,
    })
  }

  /**
   * A client reports a local handover in a renewal. If the store has accepted the handover, the key has a new holder
   * and token. This method records that change as a grant, so that the checkers see the new holder.
   */
  async #recordHandover(key: string, at: At, replaces: string): Promise<void> {
    const record = await this.#store.inspect(key)
    if (record?.state !== 'held' || this.#tokens.get(key) === record.token) return
    const { claim, token, remainingMs } = record
    this.#tokens.set(key, token)
    this.#record({
      is: 'served',
      verb: 'acquire',
      key,
      claim,
      ttlMs: remainingMs,
      told: true,
      replaces,
      ...at,
      process: this.#senders.get(claim)?.process ?? '',
      copy: this.#senders.get(claim)?.copy ?? false,
      answer: { is: 'granted', token, ttlMs: remainingMs },
    })
  }

  #at(by: Sender): At {
    const at = { atMs: this.#schedule.nowMs, storeMs: this.#clock.monoMs(), ...by }
    return this.#node === undefined ? at : { ...at, node: this.#node }
  }
}

const TRUE_TIME: StoreClock = { aheadMs: 0, rate: 1 }
