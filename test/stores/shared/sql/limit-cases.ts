// The tests of the `limit` option that Postgres and MySQL share. A limit needs version 2 of the schema, so they cover
// the upgrade from version 1, clients of both versions side by side, pruning, and many holders of one key.
import { expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import type { LeaseStore } from '../../../../src/protocol/contract.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'
import { expectGoldenLeasesUsable } from './version-1.js'

type Store = LeaseStore & { install(): Promise<void>; prune(options: { olderThanMs: number }): Promise<number> }

/** A new database with the contents of golden/version-1.sql. */
export interface Version1Database {
  createStore(options?: { migrate: boolean }): Store
  /** A store whose user has only the privileges that version 1 needed to use the tables. */
  createRestrictedStore(): Promise<Store>
  queryRows(sql: string): Promise<unknown[]>
  /** Revokes the key `k` as version 1 does. */
  revoke(force: boolean): Promise<unknown>
}

const HOUR_MS = 3_600_000
/** Makes a refused acquire join the key's queue. */
const queue = { pollMs: HOUR_MS }
const makeLease = (claim: string) => ({ key: 'k', claim, holder: claim, ttlMs: HOUR_MS, token: 1 })

/** Tries to acquire the key `k`. Returns "granted", or "held" if the store refuses. */
const tryAcquire = async (store: Store, claim: string, overrides: object = {}) =>
  (await store.acquire({ ...makeLease(claim), ...overrides })).is
const readHolderClaims = async (store: Store) => (await store.inspect('k'))?.holders?.map(({ claim }) => claim)
const readSchemaVersion = (database: Version1Database) => database.queryRows('select version from holdfast_lease_meta')

/** Returns a store that has detected version 1, and so keeps calling the routines of the golden file. */
async function createVersion1Store(database: Version1Database): Promise<Store> {
  const store = database.createStore()
  await store.inspect('k')
  return store
}

export function defineLimitTests(createDatabase: () => Promise<Version1Database>): void {
  it('reads and leases without a limit leave a database at version 1', async () => {
    const database = await createDatabase()

    await expectGoldenLeasesUsable(database.createStore())

    expect(await readSchemaVersion(database)).toEqual([{ version: 1 }])
    await expect(database.queryRows('select * from holdfast_lease_holder')).rejects.toThrow(/exist/)
  })

  it('the first acquires with a limit upgrade the database, and its existing leases and queues survive', async () => {
    const database = await createDatabase()
    const stores = [await createVersion1Store(database), database.createStore(), database.createStore()]

    const outcomes = await Promise.all(stores.map((store, i) => tryAcquire(store, `claim ${i}`, { limit: 2 })))
    expect(outcomes.sort()).toEqual(['granted', 'granted', 'held'])
    expect(await readSchemaVersion(database)).toEqual([{ version: 2 }])

    // The check lists all keys, and expects only those of the golden file.
    await database.queryRows("delete from holdfast_lease where holder like 'claim %'")
    await expectGoldenLeasesUsable(database.createStore({ migrate: false }))
  })

  it('a store that may not upgrade the schema rejects a limit with advice, and still grants other leases', async () => {
    const database = await createDatabase()
    const nonMigratingStore = database.createStore({ migrate: false })
    const restrictedStore = await database.createRestrictedStore()

    for (const [i, store] of [nonMigratingStore, restrictedStore].entries()) {
      const advice = { permanent: true, outcome: 'none', message: expect.stringMatching(/limit needs.*Schema\(\)/) }
      await expect(tryAcquire(store, 'a', { limit: 2 })).rejects.toMatchObject(advice)
      expect(await tryAcquire(store, 'a', { key: `plain ${i}` })).toBe('granted')
    }

    // After another store has upgraded the schema, limits work, and the old privileges suffice for other leases.
    await database.createStore().install()
    expect(await tryAcquire(nonMigratingStore, 'a', { limit: 2 })).toBe('granted')
    expect(await restrictedStore.inspect('plain 1')).toMatchObject({ state: 'held' })
    expect(await restrictedStore.release({ ...makeLease('a'), key: 'plain 1' })).toEqual({ is: 'released' })
    await restrictedStore.prune({ olderThanMs: 0 })
    expect(await restrictedStore.inspect('plain 1')).toBe(null)
  })

  it('a version 1 store gets a key only after its last holder with a limit, and keeps its queue position', async () => {
    const database = await createDatabase()
    const version1Store = await createVersion1Store(database)
    const store = database.createStore()
    await tryAcquire(store, 'long', { limit: 3 })
    await tryAcquire(store, 'first', { limit: 3 })
    await tryAcquire(store, 'short', { limit: 3, ttlMs: 1 })
    await waitUntil('the short lease has expired', async () => (await readHolderClaims(store))?.length === 2)

    // The latest holder has expired, but version 1 must neither prune the key nor grant it, even in a batch.
    await version1Store.prune({ olderThanMs: 0 })
    const batch = [tryAcquire(version1Store, 'writer'), tryAcquire(version1Store, 'writer', { key: 'other' })]
    expect(await Promise.all(batch)).toEqual(['held', 'granted'])

    // One holder is left. The writer joins the queue, and then the reader.
    await store.release(makeLease('first'))
    expect(await tryAcquire(version1Store, 'writer', { queue })).toBe('held')
    expect(await tryAcquire(store, 'reader', { limit: 3, queue })).toBe('held')

    // The key is now free. The reader asks first, but the writer is ahead in the queue.
    await store.release(makeLease('long'))
    expect(await tryAcquire(store, 'reader', { limit: 3, queue })).toBe('held')
    expect(await tryAcquire(version1Store, 'writer', { queue })).toBe('granted')
    expect(await tryAcquire(store, 'reader', { limit: 3, queue })).toBe('held')

    await version1Store.release(makeLease('writer'))
    expect(await tryAcquire(store, 'reader', { limit: 3, queue })).toBe('granted')
  })

  it('a revocation by version 1 applies to the current holders of a key, and not to later ones', async () => {
    const database = await createDatabase()
    const store = database.createStore()
    await tryAcquire(store, 'a', { limit: 2 })

    await database.revoke(false) // without force
    await tryAcquire(store, 'b', { limit: 2 })
    const renewals = await store.renew([makeLease('a'), makeLease('b')])
    expect(renewals).toMatchObject([{ reason: 'revoked' }, { is: 'renewed' }])

    await database.revoke(true) // with force
    await tryAcquire(store, 'c', { limit: 2 })
    expect(await store.renew([makeLease('b')])).toMatchObject([{ is: 'lost' }])
    expect(await readHolderClaims(store)).toEqual(['c'])
  })

  it('a store that started on version 1 detects the upgrade when it meets a lease with a limit', async () => {
    const database = await createDatabase()
    // Each operation has its own store, so that each has to detect the upgrade.
    const createStore = () => createVersion1Store(database)
    const [inspecting, listing, renewing, revoking, releasing] = await Promise.all([
      createStore(),
      createStore(),
      createStore(),
      createStore(),
      createStore(),
    ])

    await tryAcquire(database.createStore(), 'a', { limit: 2 })

    const record = { holders: [{ claim: 'a' }] }
    expect(await inspecting.inspect('k')).toMatchObject(record)
    expect((await listing.list({ prefix: 'k' })[Symbol.asyncIterator]().next()).value).toMatchObject(record)
    expect(await renewing.renew([makeLease('a')])).toMatchObject([{ is: 'renewed' }])
    expect(await revoking.revoke('k')).toMatchObject(record)
    expect(await releasing.release(makeLease('a'))).toEqual({ is: 'released' })
  })

  it('pruning an expired key deletes the rows of its holders, and keeps those of a held key', async () => {
    const database = await createDatabase()
    const store = database.createStore()
    // The different limits tell the two rows apart.
    await tryAcquire(store, 'kept', { limit: 2 })
    await tryAcquire(store, 'crashed', { key: 'unused', limit: 3, ttlMs: 1 })
    await waitUntil('the lease has expired', async () => (await store.inspect('unused'))?.state === 'free')

    await store.prune({ olderThanMs: 0 })

    expect(await database.queryRows('select max_holders from holdfast_lease_holder')).toEqual([{ max_holders: 2 }])
  })

  it('one call renews a hundred holders of a key, and their releases free it', async () => {
    const store = (await createDatabase()).createStore()
    const readers = Array.from({ length: 100 }, (_, i) => makeLease(`reader ${i}`))
    for (const { claim } of readers) await tryAcquire(store, claim, { limit: 100 })
    expect(await tryAcquire(store, 'one more', { limit: 1_000 })).toBe('held')

    expect(await store.renew(readers)).toEqual(readers.map(() => ({ is: 'renewed', ttlMs: HOUR_MS })))

    const releases = await Promise.all(readers.map((reader) => store.release(reader)))
    expect(releases).toEqual(readers.map(() => ({ is: 'released' })))
    expect(await tryAcquire(store, 'writer')).toBe('granted')
  })

  // The order is not forced. Four clients compete for one key, and the test records the most permits in use at once.
  it('clients with a limit of 3 never exceed it, and never overlap with an exclusive holder on version 1', async () => {
    const database = await createDatabase()
    const version1Store = await createVersion1Store(database)
    const stores = [version1Store, database.createStore(), database.createStore(), database.createStore()]
    await database.createStore().install()
    let permitsInUse = 0
    let peakPermitsInUse = 0

    await Promise.all(
      stores.map(async (store) => {
        const leases = createLeases({ store })
        // An exclusive holder counts as all three permits, so any overlap with it exceeds the limit.
        const isExclusive = store === version1Store
        const limit = isExclusive ? 1 : 3
        const permits = isExclusive ? 3 : 1
        const work = async () => {
          permitsInUse += permits
          peakPermitsInUse = Math.max(peakPermitsInUse, permitsInUse)
          await realSleep(5)
          permitsInUse -= permits
        }
        await Promise.all(Array.from({ length: 12 }, () => leases.hold('k', { limit, waitMs: 50_000 }, work)))
        await leases.close()
      }),
    )

    expect(peakPermitsInUse).toBe(3)
  })
}
