// A naive lock, as a negative control: it reads, checks and writes a holder name and a wall-clock expiry.
import type { KV } from '@nats-io/kv'
import { systemClock } from '../../../../src/core/clock.js'

export interface NaiveLock {
  /** Whether it is held now, by this name. */
  acquire(): Promise<boolean>
  renew(): Promise<boolean>
  release(): Promise<void>
  readonly actsAsHolder: boolean
}

export function createNaiveLock(kv: KV, name: string, ttlMs: number, nowMs: () => number): NaiveLock {
  let actsAsHolder = false
  const look = async () => {
    const entry = await kv.get('k')
    return entry === null || entry.operation !== 'PUT' ? undefined : (entry.json() as { name: string; untilMs: number })
  }
  const write = () => kv.put('k', JSON.stringify({ name, untilMs: nowMs() + ttlMs }))
  return {
    async acquire() {
      const seen = await look()
      actsAsHolder = seen === undefined || seen.untilMs <= nowMs() || seen.name === name
      if (actsAsHolder) await write()
      return actsAsHolder
    },
    async renew() {
      await write().catch(() => {}) // next time it will work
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
  /** How often it gave up what it had. */
  readonly losses: number
}

/** A lock that creates the key and renews over the revision of its last write, but never reads the holder. */
export function createNaiveElector(kv: KV, who: string, timeoutMs: number): NaiveElector {
  let revision = 0
  let leads = false
  let losses = 0
  const within = <T>(asked: Promise<T>) => {
    asked.catch(() => {}) // A failure after the timeout is ignored.
    let stop: () => void = () => {}
    const late = new Promise<never>((_, reject) => {
      const timer = systemClock.setTimer(timeoutMs, () => reject(new Error('timeout')))
      stop = () => timer.cancel()
    })
    return Promise.race([asked, late]).finally(() => stop())
  }
  return {
    async tryAcquireOrRenew() {
      try {
        revision = await within(leads ? kv.update('k', who, revision) : kv.create('k', who))
        leads = true
      } catch {
        if (leads) losses++
        leads = false
      }
      return leads
    },
    get isLeader() {
      return leads
    },
    get losses() {
      return losses
    },
  }
}
