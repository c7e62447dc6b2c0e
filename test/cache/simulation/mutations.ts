// The cache's guards against stale reads and other failures, each with a patch that removes it. simulation.test.ts
// checks that the simulation notices each removal, and test/patches.test.ts that each patch still applies.
//
// The descriptions use the terms of src/cache:
// - A fill stores a loaded value. It needs a ticket, which an invalidation of the key revokes.
// - An epoch is a generation of the cache or of a namespace. `clear` starts a new one.
// - The store's history identifies its data, and changes with a restart or a failover.
// - A local copy is an entry in the memory of a process. Numbered invalidation messages remove it.
// - A marker notes that a strong key is being written. A lock is a marker that only one writer can have.
import type { Patch } from './library.js'
import type { ScenarioName } from './simulate.js'

export interface Mutation {
  /** The behaviour that the patch removes. */
  readonly guard: string
  /** A scenario that finds a violation without the guard. */
  readonly scenario: ScenarioName
  /** Where the search for a violation begins. A seed that is known to find one keeps the test fast. */
  readonly seed: number
  readonly patch: Patch
}

export const mutations: readonly Mutation[] = [
  {
    guard: 'a fill needs its ticket',
    scenario: 'keys',
    seed: 4,
    patch: ['backend/memory-store.ts', 'if (this.#getLiveTicket(name) !== ticket) return false', ''],
  },
  {
    guard: 'a fill cannot use the ticket of a later load',
    scenario: 'keys',
    seed: 8,
    patch: ['backend/memory-store.ts', 'this.#getLiveTicket(name) !== ticket', '!this.#getLiveTicket(name)'],
  },
  {
    guard: 'a load that was not stored is not shared with later reads',
    scenario: 'keys',
    seed: 2,
    patch: ['read/store-reader.ts', 'read.readNumber <= loadedAfter', 'true'],
  },
  {
    guard: 'a confirmed value is not shared with reads that began after the confirmation',
    scenario: 'keys',
    seed: 2,
    patch: ['read/store-reader.ts', 'read.readNumber <= stored.confirmedAfter', 'true'],
  },
  {
    guard: 'a transaction defers its invalidations until it ends',
    scenario: 'keys',
    seed: 2,
    patch: ['write/transactions.ts', 'if (scope !== undefined) return bufferChanges(scope, changes)', ''],
  },
  {
    guard: 'the outer transaction repeats the invalidations of an inner one',
    scenario: 'keys',
    seed: 4,
    patch: ['write/transactions.ts', 'bufferChanges(outerScope, changes)', '{}'],
  },
  {
    guard: 'a read inside a transaction bypasses the cache',
    scenario: 'keys',
    seed: 0,
    patch: [
      'namespace.ts',
      'if (this.#context.transactions.isInTransaction) return this.#readInTransaction(targets, loader)',
      '',
    ],
  },
  {
    guard: 'an invalidation that fails is queued for a retry',
    scenario: 'keys',
    seed: 45,
    patch: ['backend/connection.ts', 'this.#outageQueue.add(invalidation)', '{}'],
  },
  {
    guard: 'a process does not read from the store while its invalidations are delayed',
    scenario: 'keys',
    seed: 101,
    patch: ['backend/connection.ts', '(this.#outage !== undefined) reject(', '(false) reject('],
  },
  {
    guard: 'an outage ends only when all delayed invalidations are delivered',
    scenario: 'retries',
    seed: 45,
    patch: ['backend/connection.ts', 'while (this.#outageQueue.size > 0) await this.#deliverQueue()', ''],
  },
  {
    guard: 'an invalidation that is delayed during a retry is sent again',
    scenario: 'retries',
    seed: 109,
    patch: ['backend/outage-queue.ts', 'queued.get(id) === sent', 'true'],
  },
  {
    guard: 'a call to the store times out',
    scenario: 'keys',
    seed: 1,
    patch: ['backend/call-timeouts.ts', '?.reject(error)', ''],
  },
  {
    guard: "a read checks the versions of the entry's tags",
    scenario: 'tags',
    seed: 0,
    patch: ['read/lookup.ts', 'currentTagVersion(tagName(tag)) !== entry.tagVersions[tagIndex]', 'false'],
  },
  {
    guard: 'a value is not stored if its tag was invalidated during the load',
    scenario: 'tags',
    seed: 0,
    patch: ['read/fill.ts', 'version <= counterBeforeLoad || version > counter', 'true'],
  },
  {
    guard: 'a value is not stored if the tag counter was lost during the load',
    scenario: 'tags',
    seed: 28,
    patch: ['read/fill.ts', 'counter < counterBeforeLoad || !isSameCounter(counter, counterBeforeLoad)', 'false'],
  },
  {
    guard: 'a missing tag gets its version from the tag counter',
    scenario: 'tags',
    seed: 0,
    patch: ['backend/memory-store.ts', 'text = String(versionIfMissing)', "text = '0'"],
  },
  {
    guard: 'a missing tag that was invalidated during the load gets the current tag counter',
    scenario: 'tags',
    seed: 0,
    patch: [
      'backend/memory-store.ts',
      'invalidatedDuringLoad?.has(name) === false',
      'invalidatedDuringLoad !== undefined',
    ],
  },
  {
    guard: "a read checks the entry's epoch",
    scenario: 'clear',
    seed: 2,
    patch: ['read/lookup.ts', 'entry?.epoch !== status.epoch', '!entry'],
  },
  {
    guard: "a read that joins a load checks the epoch of the load's result",
    scenario: 'clear',
    seed: 210,
    patch: ['read/store-reader.ts', 'confirmedEntry.epoch === status?.epoch', 'true'],
  },
  {
    guard: 'clear waits until no process trusts the old epoch',
    scenario: 'clear',
    seed: 2,
    patch: ['write/invalidator.ts', 'hasCleared && this.#context.isShared', 'false'],
  },
  {
    guard: 'an epoch is trusted for a limited time',
    scenario: 'clear',
    seed: 34,
    patch: ['read/epoch-tracker.ts', 'nowMs - status.requestedAtMs >= STATUS_TRUST_MS', 'false'],
  },
  {
    guard: 'the time for which an epoch is trusted counts from its request, not from the response',
    scenario: 'clear during a pause',
    seed: 286,
    patch: [
      'read/epoch-tracker.ts',
      'nowMs - status.requestedAtMs >= STATUS_TRUST_MS',
      'nowMs - status.receivedAtMs >= STATUS_TRUST_MS',
    ],
  },
  {
    guard: "the store deletes the cache's epoch when its history has changed",
    scenario: 'restart',
    seed: 0,
    patch: ['backend/memory-store.ts', 'this.historyOfEpoch !== history || hasHistoryChanged', 'false'],
  },
  {
    guard: 'an epoch is not trusted after a disconnect',
    scenario: 'restart',
    seed: 0,
    patch: ['read/epoch-tracker.ts', 'status.disconnectCount !== this.#context.connection.link.breaks', 'false'],
  },
  {
    guard: 'a process that has moved to another primary begins a new epoch',
    scenario: 'failover',
    seed: 0,
    patch: ['backend/memory-store.ts', '|| hasHistoryChanged || hasSequenceGoneBack', ''],
  },
  {
    guard: 'a process keeps checking for a failover after an invalidation',
    scenario: 'failover',
    seed: 0,
    patch: ['backend/failover-monitor.ts', 'this.#loop !== undefined || this.#isClosed', 'true'],
  },
  {
    guard: 'set does not overwrite a higher version',
    scenario: 'set',
    seed: 0,
    patch: ['backend/memory-store.ts', 'BigInt(storedEntry.version) > BigInt(version)', 'false'],
  },
  {
    guard: 'set revokes the ticket of a running load',
    scenario: 'set',
    seed: 3,
    patch: [
      'backend/memory-store.ts',
      'this.#deleteTextAndTicket(name)\n\n    if (\n      stored === undefined',
      'if (stored === undefined',
    ],
  },
  {
    guard: 'the TTL counts from before the load',
    scenario: 'ttl',
    seed: 2,
    patch: [
      'read/flights.ts',
      'name, grantedAtMs, ticket:',
      'name, grantedAtMs: (await connection.status([])).nowMs, ticket:',
    ],
  },
  {
    guard: 'a local copy expires with its entry',
    scenario: 'ttl',
    seed: 0,
    patch: ['local/local-reader.ts', 'nowMs >= copy.expiresAtMs', 'false'],
  },
  {
    guard: 'a local copy is used only shortly after a check that no message is missing',
    scenario: 'eventual',
    seed: 16,
    patch: ['local/local-reader.ts', 'nowMs >= this.#context.subscriber.trustedUntilMs', 'false'],
  },
  {
    guard: "a read checks the local copy's epoch",
    scenario: 'eventual',
    seed: 146,
    patch: [
      'local/local-reader.ts',
      'copy.epoch !== this.#epochTracker.statusIfTrusted(nowMs)?.epoch',
      '!this.#epochTracker.statusIfTrusted(nowMs)',
    ],
  },
  {
    guard: 'a local copy is registered under its tags',
    scenario: 'eventual',
    seed: 6,
    patch: ['local/local-reader.ts', '...entry.tags.map(tagName)', ''],
  },
  {
    guard: 'an invalidation message drops the local copies that it names',
    scenario: 'eventual',
    seed: 6,
    patch: ['local/invalidation-subscriber.ts', 'this.#copies.invalidate(name)', '{}'],
  },
  {
    guard: 'a gap in the message numbers drops all local copies',
    scenario: 'messages',
    seed: 1,
    patch: ['local/invalidation-subscriber.ts', 'sequence > this.receivedSequence + 1', 'false'],
  },
  {
    guard: 'local copies are not trusted while the latest message is missing',
    scenario: 'eventual',
    seed: 16,
    patch: ['local/invalidation-subscriber.ts', 'this.#pendingReport.sequence > this.receivedSequence', 'false'],
  },
  {
    guard: 'all local copies are dropped if the store loses its message counter',
    scenario: 'messages',
    seed: 4,
    patch: ['local/invalidation-subscriber.ts', 'storeLostData || isOverdue', 'isOverdue'],
  },
  {
    guard: 'a read keeps no local copy if its key was invalidated meanwhile',
    scenario: 'messages',
    seed: 12,
    patch: ['local/local-copy-index.ts', '(this.#invalidationHistory.get(name) ?? 0) > sinceGeneration', 'false'],
  },
  {
    guard: 'a read keeps no local copy if a message was lost meanwhile',
    scenario: 'messages',
    seed: 9,
    patch: ['local/local-copy-index.ts', 'sinceGeneration < this.#historyStartGeneration', 'false'],
  },
  {
    guard: 'a writer drops its own local copies',
    scenario: 'eventual',
    seed: 2,
    patch: ['write/invalidator.ts', 'copies.invalidate(name)', ''],
  },
  {
    guard: 'setting a marker deletes the entry',
    scenario: 'strong',
    seed: 0,
    patch: ['backend/memory-store.ts', 'this.#deleteTextAndTicket(name)\n    return true', 'return true'],
  },
  {
    guard: 'no ticket is granted while the key has a marker',
    scenario: 'strong',
    seed: 2,
    patch: ['backend/memory-store.ts', 'this.markers.has(name)', 'false'],
  },
  {
    guard: 'a lock excludes other processes',
    scenario: 'strong',
    seed: 1,
    patch: ['backend/memory-store.ts', 'marker.lock && markerToken !== token', 'false'],
  },
  {
    guard: 'a failed write keeps its marker',
    scenario: 'strong',
    seed: 4,
    patch: ['write/transactions.ts', 'tree.hasFailed = true', ''],
  },
  {
    guard: 'invalidate inside a transaction sets a marker',
    scenario: 'strong',
    seed: 6,
    patch: ['namespace.ts', 'await this.#markOrLock(requests, { lock: false })', ''],
  },
  {
    guard: 'markers stay until the outermost transaction ends',
    scenario: 'strong',
    seed: 18,
    patch: ['write/transactions.ts', '--tree.openScopes === 0', 'true'],
  },
  {
    guard: 'a write does not begin when its lock has nearly expired',
    scenario: 'strong',
    seed: 79,
    patch: ['write/write-locks.ts', 'nowMs - requestedAtMs <= timeoutMs / 2', 'true'],
  },
]
