// An operation that finds its row locked must base its decision on the row as the other transaction commits it. In each
// race, a transaction updates the row, the operation runs into its lock, and only then does the transaction commit.
// Locking alone would prove nothing, because an operation that takes no lock of its own would still wait at its UPDATE.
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
const RENEWAL_SQL = `update holdfast_lease set ${AN_HOUR_LONGER}`
export const NEW_HOLDER_SQL = `update holdfast_lease set claim = 'next', token = token + 1, ${AN_HOUR_LONGER}`

export function defineRaceTests(subject: RaceSubject): void {
  beforeEach(disablePruning)

  /** `callOnAllKeys` calls an operation on all keys concurrently, and returns the response for the contended `key`. */
  function createKeys(keyCount: number) {
    const key = uniqueName()
    const keys = [...Array.from({ length: keyCount - 1 }, uniqueName), key]
    const callOnAllKeys = async <T>(call: (key: string) => Promise<T>) => (await Promise.all(keys.map(call))).at(-1)
    return { key, callOnAllKeys }
  }

  /** Acquires new keys for the claim `old`. */
  async function setUpHeldKeys(keyCount: number, options: object = {}) {
    const store = subject.createStore()
    const { key, callOnAllKeys } = createKeys(keyCount)
    const acquire = (claim: string, overrides = {}) =>
      callOnAllKeys((batchKey) => store.acquire(makeAcquireRequest(batchKey, claim, overrides), LONG_TIMEOUT))
    expect(await acquire('old', options)).toMatchObject({ is: 'granted' })

    return {
      store,
      key,
      acquire,
      renew: () =>
        callOnAllKeys((batchKey) => store.renew([{ key: batchKey, claim: 'old', ttlMs: 3 * HOUR_MS }], LONG_TIMEOUT)),
      release: () => callOnAllKeys((batchKey) => store.release(makeGrant(batchKey, 'old'), LONG_TIMEOUT)),
      /** Races `call` with a grant to the claim `next`, and returns its response. It must not change the new lease. */
      async raceWithNewHolder<T>(call: () => Promise<T>): Promise<T> {
        const answer = await subject.raceWithUpdate(NEW_HOLDER_SQL, key, call)
        expect(await store.inspect(key, LONG_TIMEOUT)).toMatchObject({ state: 'held', claim: 'next', ttlMs: HOUR_MS })
        return answer
      },
    }
  }

  describe.each([
    ['alone', 1],
    ['in a batch', 3],
  ])('%s', (_, keyCount) => {
    it('an acquire of a free key is refused if a new holder commits first', async () => {
      const { acquire, release, raceWithNewHolder } = await setUpHeldKeys(keyCount)
      await release()

      expect(await raceWithNewHolder(() => acquire('late'))).toMatchObject({ is: 'held' })
    })

    it('a repeated acquire is refused if a new holder commits first', async () => {
      const { acquire, raceWithNewHolder } = await setUpHeldKeys(keyCount)

      expect(await raceWithNewHolder(() => acquire('old'))).toMatchObject({ is: 'held' })
    })

    it('a renewal reports the lease as lost if a new holder commits first', async () => {
      const { renew, raceWithNewHolder } = await setUpHeldKeys(keyCount)

      expect(await raceWithNewHolder(renew)).toMatchObject([{ is: 'lost' }])
    })

    it('a release leaves the key held if a new holder commits first', async () => {
      const { release, raceWithNewHolder } = await setUpHeldKeys(keyCount)

      expect(await raceWithNewHolder(release)).toMatchObject({ is: 'lost' })
    })

    it('the next token is higher even if the previous one is ahead of the clock', async () => {
      // Tokens are times in µs, so this one is an hour in the future.
      const tokenFloor = (Date.now() + HOUR_MS) * 1_000
      const { acquire, release } = await setUpHeldKeys(keyCount, { tokenFloor })
      await release()

      expect(await acquire('next')).toMatchObject({ is: 'granted', token: tokenFloor + 1 })
    })

    it('an idempotency result is not recorded if a takeover by another run commits first', async () => {
      const records = subject.createRecords()
      const { key, callOnAllKeys } = createKeys(keyCount)
      const makeRun = (batchKey: string) =>
        makeBeginRequest({ key: batchKey, claim: 'old', ttlMs: HOUR_MS, retentionMs: HOUR_MS })
      expect(await callOnAllKeys((batchKey) => records.begin(makeRun(batchKey), LONG_TIMEOUT))).toMatchObject({
        is: 'run',
      })

      const finish = () =>
        callOnAllKeys((batchKey) =>
          records.finish(makeRun(batchKey), { is: 'returned', text: '1' }, HOUR_MS, LONG_TIMEOUT),
        )
      expect(await subject.raceWithUpdate("update holdfast_record set claim = 'next'", key, finish)).toBe('lost')
    })
  })

  it('a withdrawal leaves the key held if a new holder commits first', async () => {
    const { store, key, raceWithNewHolder } = await setUpHeldKeys(1)

    await raceWithNewHolder(() => store.withdraw(key, 'old', LONG_TIMEOUT))
  })

  it('a revocation keeps the expiry of a renewal that commits first', async () => {
    const { store, key } = await setUpHeldKeys(1)

    await subject.raceWithUpdate(RENEWAL_SQL, key, () => store.revoke(key, {}, LONG_TIMEOUT))

    expect((await store.inspect(key, LONG_TIMEOUT))?.remainingMs).toBeGreaterThan(HOUR_MS)
  })

  it('a revocation returns the new holder if that holder commits first', async () => {
    const { store, key, raceWithNewHolder } = await setUpHeldKeys(1)

    expect(await raceWithNewHolder(() => store.revoke(key, {}, LONG_TIMEOUT))).toMatchObject({ claim: 'next' })
  })
}
