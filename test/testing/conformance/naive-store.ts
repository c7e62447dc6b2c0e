// A store in which each part can be replaced by a faulty one. It tests the conformance suite: a case that no faulty
// store fails proves nothing.
import type { Clock } from '../../../src/core/clock.js'
import { StoreError } from '../../../src/core/errors.js'
import type { LeaseRecord, LeaseStore, RenewOutcome, RenewRequest } from '../../../src/protocol/contract.js'
import * as protocol from '../../../src/protocol/protocol.js'
import { memoryCapabilities } from '../../../src/stores/memory/index.js'
import { Watcher } from '../../../src/stores/shared/watches/watcher.js'
import { type ConformanceTarget, VirtualClock } from '../../../src/testing/index.js'

/** The replaceable parts of the store. */
export interface StoreBehaviour {
  acquire: typeof protocol.acquire
  renew: typeof protocol.renew
  release: typeof protocol.release
  withdraw: typeof protocol.withdraw
  revoke: typeof protocol.revoke
  record: typeof protocol.record
  mayBeFree: typeof protocol.mayBeFree
  nextToken: protocol.StoreRules['nextToken']
  /** Whether the token after each grant is reserved for a local handover. */
  reservesTokens: boolean
  /** Changes the state of a key whenever it is read. */
  read(state: protocol.KeyState, nowMs: number): protocol.KeyState
  /** Changes the state of a key when it is listed. */
  list(state: protocol.KeyState, nowMs: number): protocol.KeyState
  /** The name under which a key is kept. */
  storedName(key: string): string
  /** Internal names that the store occupies when it grants a key. */
  internalNames(key: string): string[]
  /** Whether other calls can run between the read and the write of an operation. */
  readsThenWrites: boolean
  /** Whether two handles share their data. */
  shared: boolean
  renewMany(
    leases: readonly RenewRequest[],
    renewOne: (lease: RenewRequest) => Promise<RenewOutcome>,
  ): Promise<RenewOutcome[]>
  matchesPrefix(prefix: string, key: string): boolean
  compareKeys(a: string, b: string): number
  /** Changes each answer before the caller gets it. */
  answer(value: object): object
  /** Which keys are pruned, and which token is remembered for them. */
  isForgettable: typeof protocol.isForgettable
  tokenAfterPruning(token: number): number
  /** Whether a new watch of a free key gets a wake-up. */
  wakesAtStart: boolean
  /** Whether an operation wakes the watcher of `claim`. An empty `wake` is meant for all watchers. */
  wakes(wake: string, claim: string, operation: string): boolean
  watchEnds: 'at abort or close' | 'at abort' | 'never'
  /** The error of a call after `close`; undefined if the store keeps working. */
  closedError(): Error | undefined
  closesOnce: boolean
  /** How an acquire treats an aborted signal. */
  aborted: 'acquires' | 'throws the reason' | 'acquires, then says none'
  /** Replaces whole methods, for faults outside the atomic step. */
  wrap(store: LeaseStore): Partial<LeaseStore>
}

export const correctBehaviour: StoreBehaviour = {
  ...protocol,
  nextToken: protocol.counterToken,
  reservesTokens: true,
  read: (state) => state,
  list: (state) => state,
  storedName: (key) => key,
  internalNames: () => [],
  readsThenWrites: false,
  shared: true,
  renewMany: (leases, renewOne) => Promise.all(leases.map(renewOne)),
  matchesPrefix: (prefix, key) => key.startsWith(prefix),
  compareKeys: (a, b) => Buffer.compare(Buffer.from(a), Buffer.from(b)),
  answer: (value) => value,
  tokenAfterPruning: (token) => token,
  wakesAtStart: true,
  wakes: (wake, claim) => wake === '' || wake === claim,
  watchEnds: 'at abort or close',
  closedError: () => new StoreError('closed', { outcome: 'none' }),
  closesOnce: false,
  aborted: 'acquires',
  wrap: () => ({}),
}

/** The database. All handles of a store use the same one, unless `shared` is false. */
interface Database {
  readonly states: Map<string, protocol.KeyState>
  /** The stored name of the key that each watcher watches. */
  readonly watchers: Map<Watcher, string>
  /** The highest token of any pruned key. The tokens of an unknown key start above it. */
  prunedToken: number
}

const emptyDatabase = (): Database => ({ states: new Map(), watchers: new Map(), prunedToken: 0 })

/** Creates a target for the conformance suite: a store with this behaviour, in virtual time. */
export function createNaiveTarget(behaviour: StoreBehaviour): ConformanceTarget {
  const clock = new VirtualClock()
  const database = emptyDatabase()
  return {
    store: naiveStore(behaviour, clock, database),
    passMs: (ms) => clock.advance(ms),
    open: () => naiveStore(behaviour, clock, behaviour.shared ? database : emptyDatabase()),
    prune() {
      for (const [name, state] of database.states) {
        if (!behaviour.isForgettable(state, clock.monoMs())) continue
        database.prunedToken = Math.max(database.prunedToken, behaviour.tokenAfterPruning(state.token))
        database.states.delete(name)
      }
    },
  }
}

function naiveStore(behaviour: StoreBehaviour, clock: Clock, database: Database): LeaseStore {
  const rules: protocol.StoreRules = {
    nextToken: behaviour.nextToken,
    endedRetentionMs: protocol.ENDED_RETENTION_MS,
    localHandover: behaviour.reservesTokens,
  }
  const closing = new AbortController()
  let closed = false

  const read = (name: string) =>
    behaviour.read(database.states.get(name) ?? protocol.emptyKeyState(database.prunedToken), clock.monoMs())

  /** Reads a key's state, applies one transition, writes the new state and wakes the watchers. */
  async function applyTransition<Answer>(
    operation: string,
    key: string,
    transition: (state: protocol.KeyState, nowMs: number) => protocol.KeyTransition<Answer>,
  ): Promise<Answer> {
    const error = closed ? behaviour.closedError() : undefined
    if (error !== undefined) throw error

    const name = behaviour.storedName(key)
    const { state, answer, wake } = transition(read(name), clock.monoMs())
    if (behaviour.readsThenWrites) await Promise.resolve()
    database.states.set(name, state)

    for (const [watcher, watchedName] of database.watchers) {
      if (watchedName === name && wake?.some((claim) => behaviour.wakes(claim, watcher.claim, operation)))
        watcher.wake()
    }
    return (typeof answer === 'object' && answer !== null ? behaviour.answer(answer) : answer) as Answer
  }

  const store: LeaseStore = {
    name: 'naive',
    contract: 1,
    capabilities: { ...memoryCapabilities, successors: true },
    async acquire(request, call) {
      const aborted = call?.signal?.aborted === true
      if (aborted && behaviour.aborted === 'throws the reason') throw call.signal?.reason
      const answer = await applyTransition('acquire', request.key, (state, nowMs) =>
        behaviour.acquire(state, request, nowMs, rules),
      )
      if (answer.is === 'granted')
        for (const name of behaviour.internalNames(request.key)) database.states.set(name, HELD_FOREVER)
      if (aborted && behaviour.aborted !== 'acquires') throw new StoreError('aborted', { outcome: 'none' })
      return answer
    },
    renew: (leases) =>
      behaviour.renewMany(leases, (lease) =>
        applyTransition('renew', lease.key, (state, nowMs) => behaviour.renew(state, lease, nowMs)),
      ),
    release: ({ key, claim }) =>
      applyTransition('release', key, (state, nowMs) => behaviour.release(state, claim, nowMs)),
    withdraw: (key, claim) =>
      applyTransition('withdraw', key, (state, nowMs) => behaviour.withdraw(state, claim, nowMs, rules)),
    inspect: (key) =>
      applyTransition('inspect', key, (state, nowMs) => ({ state, answer: behaviour.record(key, state, nowMs) })),
    async *list({ prefix = '', free = false } = {}) {
      const error = closed ? behaviour.closedError() : undefined
      if (error !== undefined) throw error

      const keys = [...database.states.keys()]
        .filter((key) => behaviour.matchesPrefix(prefix, key))
        .sort(behaviour.compareKeys)
      for (const key of keys) {
        database.states.set(key, behaviour.list(read(key), clock.monoMs()))
        const record = behaviour.record(key, read(key), clock.monoMs())
        const isListed = record !== null && (free || record.state === 'held' || record.waiters.length > 0)
        if (isListed) yield behaviour.answer(record) as LeaseRecord
      }
    },
    revoke: (key, { force = false } = {}) =>
      applyTransition<LeaseRecord | null>('revoke', key, (state, nowMs) => {
        const next = behaviour.revoke(state, force, nowMs, rules)
        return { ...next, answer: next.answer ? behaviour.record(key, state, nowMs) : null }
      }),
    watch(key, { claim, signal }) {
      const name = behaviour.storedName(key)
      const stopSignal = behaviour.watchEnds === 'never' ? new AbortController().signal : signal
      const watcher: Watcher = new Watcher(claim, stopSignal, () => database.watchers.delete(watcher))
      database.watchers.set(watcher, name)
      if (behaviour.watchEnds === 'at abort or close') {
        if (closed) watcher.end()
        closing.signal.addEventListener('abort', watcher.end)
      }
      if (behaviour.wakesAtStart && behaviour.mayBeFree(read(name), claim, clock.monoMs())) watcher.wake()
      return watcher
    },
    async close() {
      if (closed && behaviour.closesOnce) throw new TypeError('cannot close what is closed')
      closed = true
      closing.abort()
    },
  }
  return { ...store, ...behaviour.wrap(store) }
}

/** The state under an internal name. A user's key with that name appears to be held forever. */
const HELD_FOREVER: protocol.KeyState = {
  ...protocol.emptyKeyState(1),
  claim: 'own',
  changes: 1,
  expiresMs: Number.MAX_VALUE,
}
