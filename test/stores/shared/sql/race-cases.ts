// An operation that meets a locked row must decide by the row as it is after the other transaction has committed.
// That transaction has to change the row: an operation without its own lock would still wait at its UPDATE.
import { beforeEach, describe, expect, it } from 'vitest'
import type { Records } from '../../../../src/idempotency/index.js'
import type { LeaseStore } from '../../../../src/protocol/contract.js'
import { makeBeginRequest } from '../../../idempotency/record-cases.js'
import { HOUR_MS, makeAcquireRequest, makeGrant } from '../requests.js'
import { disablePruning } from '../without-pruning.js'
import { uniqueName } from './lock-waits.js'

export interface RaceSubject {
  createStore(): LeaseStore
  createRecords(): Records
  /** Runs `change`, an UPDATE without a WHERE, on the row of `key`. Commits it once `call` has met the locked row. */
  raceWithUpdate<T>(change: string, key: string, call: () => Promise<T>): Promise<T>
}

export const LONG_TIMEOUT = { timeoutMs: HOUR_MS }

const AN_HOUR_LONGER = `expires_us = expires_us + ${HOUR_MS * 1_000}`
const RENEWAL = `update holdfast_lease set ${AN_HOUR_LONGER}`
export const NEW_HOLDER_SQL = `update holdfast_lease set claim = 'next', token = token + 1, ${AN_HOUR_LONGER}`

export function defineRaceTests(engine: RaceSubject): void {
  beforeEach(disablePruning)

  /** `each` calls an operation for all keys at once, and resolves with the answer for `key`. */
  function freshKeys(count: number) {
    const key = uniqueName()
    const keys = [...Array.from({ length: count - 1 }, uniqueName), key]
    return { key, each: async <T>(call: (key: string) => Promise<T>) => (await Promise.all(keys.map(call))).at(-1) }
  }

  /** Keys that the claim `old` holds. */
  async function held(count: number, options: object = {}) {
    const [store, { key, each }] = [engine.createStore(), freshKeys(count)]
    const acquire = (claim: string, more = {}) =>
      each((one) => store.acquire(makeAcquireRequest(one, claim, more), LONG_TIMEOUT))
    expect(await acquire('old', options)).toMatchObject({ is: 'granted' })
    return {
      store,
      key,
      acquire,
      renew: () => each((one) => store.renew([{ key: one, claim: 'old', ttlMs: 3 * HOUR_MS }], LONG_TIMEOUT)),
      release: () => each((one) => store.release(makeGrant(one, 'old'), LONG_TIMEOUT)),
      /** Returns the answer of `call`, which must leave the new holder's lease unchanged. */
      async behindNewHolder<T>(call: () => Promise<T>): Promise<T> {
        const answer = await engine.raceWithUpdate(NEW_HOLDER_SQL, key, call)
        expect(await store.inspect(key, LONG_TIMEOUT)).toMatchObject({ state: 'held', claim: 'next', ttlMs: HOUR_MS })
        return answer
      },
    }
  }

  describe.each([
    ['alone', 1],
    ['in a batch', 3],
  ])('%s', (_, count) => {
    it('an acquire of a free key is refused if a new holder commits first', async () => {
      const { acquire, release, behindNewHolder } = await held(count)
      await release()
      expect(await behindNewHolder(() => acquire('late'))).toMatchObject({ is: 'held' })
    })

    it('a repeated acquire is refused if a new holder commits first', async () => {
      const { acquire, behindNewHolder } = await held(count)
      expect(await behindNewHolder(() => acquire('old'))).toMatchObject({ is: 'held' })
    })

    it('a renewal reports the lease as lost if a new holder commits first', async () => {
      const { renew, behindNewHolder } = await held(count)
      expect(await behindNewHolder(renew)).toMatchObject([{ is: 'lost' }])
    })

    it('a release leaves the key held if a new holder commits first', async () => {
      const { release, behindNewHolder } = await held(count)
      expect(await behindNewHolder(release)).toMatchObject({ is: 'lost' })
    })

    it('a token rises although the previous one is ahead of the clock', async () => {
      const tokenFloor = (Date.now() + HOUR_MS) * 1_000
      const { acquire, release } = await held(count, { tokenFloor })
      await release()
      expect(await acquire('next')).toMatchObject({ is: 'granted', token: tokenFloor + 1 })
    })

    it('a result is not recorded if the takeover by another run commits first', async () => {
      const [records, { key, each }] = [engine.createRecords(), freshKeys(count)]
      const runOf = (one: string) => makeBeginRequest({ key: one, claim: 'old', ttlMs: HOUR_MS, retentionMs: HOUR_MS })
      expect(await each((one) => records.begin(runOf(one), LONG_TIMEOUT))).toMatchObject({ is: 'run' })
      const finish = () =>
        each((one) => records.finish(runOf(one), { is: 'returned', text: '1' }, HOUR_MS, LONG_TIMEOUT))
      expect(await engine.raceWithUpdate("update holdfast_record set claim = 'next'", key, finish)).toBe('lost')
    })
  })

  it('a withdrawal leaves the key held if a new holder commits first', async () => {
    const { store, key, behindNewHolder } = await held(1)
    await behindNewHolder(() => store.withdraw(key, 'old', LONG_TIMEOUT))
  })

  it('a revocation keeps the expiry of a renewal that commits first', async () => {
    const { store, key } = await held(1)
    await engine.raceWithUpdate(RENEWAL, key, () => store.revoke(key, {}, LONG_TIMEOUT))
    expect((await store.inspect(key, LONG_TIMEOUT))?.remainingMs).toBeGreaterThan(HOUR_MS)
  })

  it('a revocation names the new holder that commits first', async () => {
    const { store, key, behindNewHolder } = await held(1)
    expect(await behindNewHolder(() => store.revoke(key, {}, LONG_TIMEOUT))).toMatchObject({ claim: 'next' })
  })
}
