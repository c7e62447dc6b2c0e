// Two naive locks on the key `k` of a NATS bucket, which the tests use as negative controls.
import type { KV } from '@nats-io/kv'
import { systemClock } from '../../../../src/core/clock.js'

export interface NaiveLock {
  /** Returns whether the lock is now held under this name. */
  acquire(): Promise<boolean>
  renew(): Promise<boolean>
  release(): Promise<void>
  readonly actsAsHolder: boolean
}

/** Reads, checks and writes a holder name and a wall-clock expiry, without a compare-and-set. */
export function createNaiveLock(kv: KV, name: string, ttlMs: number, nowMs: () => number): NaiveLock {
  let actsAsHolder = false
  const read = async () => {
    const entry = await kv.get('k')
    return entry === null || entry.operation !== 'PUT' ? undefined : (entry.json() as { name: string; untilMs: number })
  }
  const write = () => kv.put('k', JSON.stringify({ name, untilMs: nowMs() + ttlMs }))

  return {
    async acquire() {
      const stored = await read()
      actsAsHolder = stored === undefined || stored.untilMs <= nowMs() || stored.name === name
      if (actsAsHolder) await write()
      return actsAsHolder
    },
    async renew() {
      await write().catch(() => {}) // assumes that the next renewal will work
      return actsAsHolder
    },
    async release() {
      actsAsHolder = false
      await kv.delete('k')
    },
    get actsAsHolder() {
      return actsAsHolder
    },
  }
}

export interface NaiveElector {
  /** Acquires or renews. Every error counts as "held by another client". */
  tryAcquireOrRenew(): Promise<boolean>
  readonly isLeader: boolean
  /** How often it has stepped down after an error. */
  readonly losses: number
}

/** Creates the key and renews with a compare-and-set on the revision of its last write, but never reads the holder. */
export function createNaiveElector(kv: KV, name: string, timeoutMs: number): NaiveElector {
  let revision = 0
  let isLeader = false
  let losses = 0

  const withTimeout = <T>(request: Promise<T>) => {
    request.catch(() => {}) // A failure after the timeout is ignored.
    let cancelTimer: () => void = () => {}
    const timedOut = new Promise<never>((_, reject) => {
      const timer = systemClock.setTimer(timeoutMs, () => reject(new Error('timeout')))
      cancelTimer = () => timer.cancel()
    })
    return Promise.race([request, timedOut]).finally(() => cancelTimer())
  }

  return {
    async tryAcquireOrRenew() {
      try {
        revision = await withTimeout(isLeader ? kv.update('k', name, revision) : kv.create('k', name))
        isLeader = true
      } catch {
        if (isLeader) losses++
        isLeader = false
      }
      return isLeader
    },
    get isLeader() {
      return isLeader
    },
    get losses() {
      return losses
    },
  }
}
