// The tests of `limit` that Postgres and MySQL share: the upgrade from version 1, both versions side by side, pruning,
// and many holders of one key.
import { expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import type { LeaseStore } from '../../../../src/protocol/contract.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import { expectGoldenLeasesUsable } from './version-1.js'

type Store = LeaseStore & { install(): Promise<void>; prune(options: { olderThanMs: number }): Promise<number> }

/** A new database with the contents of golden/version-1.sql. */
export interface Version1Database {
  createStore(options?: { migrate: boolean }): Store
  /** A store whose user has only the rights that version 1 needed to use the tables. */
  createRestrictedStore(): Promise<Store>
  queryRows(sql: string): Promise<unknown[]>
  /** Revokes the key `k` as version 1 does. */
  revoke(force: boolean): Promise<unknown>
}

const HOUR_MS = 3_600_000
const queue = { pollMs: HOUR_MS }
const lease = (claim: string) => ({ key: 'k', claim, holder: claim, ttlMs: HOUR_MS, token: 1 })
const acquire = async (store: Store, claim: string, more: object = {}) =>
  (await store.acquire({ ...lease(claim), ...more })).is
const holders = async (store: Store) => (await store.inspect('k'))?.holders?.map(({ claim }) => claim)

export function defineLimitTests(open: () => Promise<Version1Database>): void {
  const version = (database: Version1Database) => database.queryRows('select version from holdfast_lease_meta')

  /** A store that has found version 1, and so goes on calling the functions of the golden file. */
  async function oldStore(database: Version1Database): Promise<Store> {
    const store = database.createStore()
    await store.inspect('k')
    return store
  }

  it('reading and leases without a limit leave a database at version 1', async () => {
    const database = await open()
    await expectGoldenLeasesUsable(database.createStore())
    expect(await version(database)).toEqual([{ version: 1 }])
    await expect(database.queryRows('select * from holdfast_lease_holder')).rejects.toThrow(/exist/)
  })

  it('the first requests with a limit upgrade the database, and its leases and queues go on', async () => {
    const database = await open()
    const stores = [await oldStore(database), database.createStore(), database.createStore()]
    const answers = await Promise.all(stores.map((store, i) => acquire(store, `claim ${i}`, { limit: 2 })))
    expect(answers.sort()).toEqual(['granted', 'granted', 'held'])
    expect(await version(database)).toEqual([{ version: 2 }])
    await database.queryRows("delete from holdfast_lease where holder like 'claim %'")
    await expectGoldenLeasesUsable(database.createStore({ migrate: false }))
  })

  it('a store that may not upgrade refuses a limit with advice, and keeps granting other leases', async () => {
    const database = await open()
    const [manual, restricted] = [database.createStore({ migrate: false }), await database.createRestrictedStore()]
    for (const [i, store] of [manual, restricted].entries()) {
      const advice = { permanent: true, outcome: 'none', message: expect.stringMatching(/limit needs.*Schema\(\)/) }
      await expect(acquire(store, 'a', { limit: 2 })).rejects.toMatchObject(advice)
      expect(await acquire(store, 'a', { key: `plain ${i}` })).toBe('granted')
    }
    await database.createStore().install()
    expect(await acquire(manual, 'a', { limit: 2 })).toBe('granted')
    expect(await restricted.inspect('plain 1')).toMatchObject({ state: 'held' })
    expect(await restricted.release({ ...lease('a'), key: 'plain 1' })).toEqual({ is: 'released' })
    await restricted.prune({ olderThanMs: 0 })
    expect(await restricted.inspect('plain 1')).toBe(null)
  })

  it('version 1 gets a key only after its last holder with a limit, and keeps its place in the queue', async () => {
    const database = await open()
    const [old, store] = [await oldStore(database), database.createStore()]
    await acquire(store, 'long', { limit: 3 })
    await acquire(store, 'first', { limit: 3 })
    await acquire(store, 'short', { limit: 3, ttlMs: 1 })
    await waitUntil('the short lease has expired', async () => (await holders(store))?.length === 2)
    await old.prune({ olderThanMs: 0 })
    const batch = [acquire(old, 'writer'), acquire(old, 'writer', { key: 'other' })]
    expect(await Promise.all(batch)).toEqual(['held', 'granted'])
    await store.release(lease('first'))
    expect(await acquire(old, 'writer', { queue })).toBe('held')
    expect(await acquire(store, 'reader', { limit: 3, queue })).toBe('held')
    await store.release(lease('long'))
    expect(await acquire(store, 'reader', { limit: 3, queue })).toBe('held')
    expect(await acquire(old, 'writer', { queue })).toBe('granted')
    expect(await acquire(store, 'reader', { limit: 3, queue })).toBe('held')
    await old.release(lease('writer'))
    expect(await acquire(store, 'reader', { limit: 3, queue })).toBe('granted')
  })

  it('a revocation by version 1 reaches all current holders, and no later one', async () => {
    const database = await open()
    const store = database.createStore()
    await acquire(store, 'a', { limit: 2 })
    await database.revoke(false)
    await acquire(store, 'b', { limit: 2 })
    expect(await store.renew([lease('a'), lease('b')])).toMatchObject([{ reason: 'revoked' }, { is: 'renewed' }])
    await database.revoke(true)
    await acquire(store, 'c', { limit: 2 })
    expect(await store.renew([lease('b')])).toMatchObject([{ is: 'lost' }])
    expect(await holders(store)).toEqual(['c'])
  })

  it('a store that began with version 1 notices the upgrade when it meets a lease with a limit', async () => {
    const database = await open()
    const old = () => oldStore(database)
    const [inspecting, listing, renewing, revoking, releasing] = await Promise.all([old(), old(), old(), old(), old()])
    await acquire(database.createStore(), 'a', { limit: 2 })
    const record = { holders: [{ claim: 'a' }] }
    expect(await inspecting.inspect('k')).toMatchObject(record)
    expect((await listing.list({ prefix: 'k' })[Symbol.asyncIterator]().next()).value).toMatchObject(record)
    expect(await renewing.renew([lease('a')])).toMatchObject([{ is: 'renewed' }])
    expect(await revoking.revoke('k')).toMatchObject(record)
    expect(await releasing.release(lease('a'))).toEqual({ is: 'released' })
  })

  it('pruning deletes the rows of expired holders with their key, and keeps the others', async () => {
    const database = await open()
    const store = database.createStore()
    await acquire(store, 'kept', { limit: 2 })
    await acquire(store, 'crashed', { key: 'unused', limit: 3, ttlMs: 1 })
    await waitUntil('the lease has expired', async () => (await store.inspect('unused'))?.state === 'free')
    await store.prune({ olderThanMs: 0 })
    expect(await database.queryRows('select max_holders from holdfast_lease_holder')).toEqual([{ max_holders: 2 }])
  })

  it('one call renews a hundred holders of a key, and their releases free it', async () => {
    const store = (await open()).createStore()
    const all = Array.from({ length: 100 }, (_, i) => lease(`reader ${i}`))
    for (const { claim } of all) await acquire(store, claim, { limit: 100 })
    expect(await acquire(store, 'one more', { limit: 1_000 })).toBe('held')
    expect(await store.renew(all)).toEqual(all.map(() => ({ is: 'renewed', ttlMs: HOUR_MS })))
    expect(await Promise.all(all.map((one) => store.release(one)))).toEqual(all.map(() => ({ is: 'released' })))
    expect(await acquire(store, 'writer')).toBe('granted')
  })

  it('clients with a limit of 3 never exceed it, and never overlap with a writer of version 1', async () => {
    const database = await open()
    const stores = [await oldStore(database), database.createStore(), database.createStore(), database.createStore()]
    await database.createStore().install()
    let taken = 0
    let most = 0
    await Promise.all(
      stores.map(async (store, i) => {
        const leases = createLeases({ store })
        const [limit, places] = i === 0 ? [1, 3] : [3, 1]
        const work = async () => {
          taken += places
          most = Math.max(most, taken)
          await realSleep(5)
          taken -= places
        }
        await Promise.all(Array.from({ length: 12 }, () => leases.hold('k', { limit, waitMs: 50_000 }, work)))
        await leases.close()
      }),
    )
    expect(most).toBe(3)
  })
}
