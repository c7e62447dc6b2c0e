// After a physical restore, Postgres answers queries while it replays its log, so a cache can load old rows. The server
// later regains the follower's position. A standby whose replay is paused stands in for the restored server.
import { describe, expect, it, onTestFinished } from 'vitest'
import { MemoryCacheStore } from '../../../../src/cache/backend/memory-store.js'
import { MemoryBudget } from '../../../../src/cache/local/memory-budget.js'
import { systemClock } from '../../../../src/core/clock.js'
import { type PostgresChangesOptions, postgresChanges } from '../../../../src/stores/postgres/index.js'
import { openCache } from '../../../cache/helpers.js'
import { NO_EXPIRY } from '../../../cache/patterns/fixture.js'
import { captureWarnings } from '../../../core/capture-warnings.js'
import { ServerProxy } from '../../../servers/address.js'
import { canStartStandby, PostgresServer } from '../../../servers/postgres.js'
import { waitUntil } from '../../../servers/waiting.js'
import { getClientKind } from '../clients.js'

interface Setup extends PostgresChangesOptions {
  readonly driver?: 'pg' | 'postgres.js'
}

/** A primary on which user 1 is named 'old', and a cache that reaches the database through a movable address. */
async function setUp({ driver = 'pg', ...sourceOptions }: Setup = {}) {
  const settings = ['wal_level = logical']
  const primary = await PostgresServer.start({ settings })
  onTestFinished(() => primary.stop())
  await primary.sql(`create table users (id int primary key, name text); insert into users values (1, 'old')`)

  const address = await ServerProxy.start(primary)
  onTestFinished(() => address.stop())
  const { client, close } = getClientKind(driver).open(`postgres://postgres@127.0.0.1:${address.port}/postgres`)
  onTestFinished(async () => void (await close()))

  let current = primary
  // With a `store`, the cache keeps serving while its follower is behind, as it does with Redis.
  const cache = openCache({ store: new MemoryCacheStore(systemClock, new MemoryBudget(2 ** 26)) })
  const load = async () => (await current.sql('select name from users where id = 1'))[0]?.name
  const users = cache.namespace('users', { ...NO_EXPIRY, load })
  const countEvents = (type: string) => cache.events.filter((event) => event.type === type).length
  const handledNames: unknown[] = []

  return {
    users,
    countEvents,
    follow: () =>
      cache.follow(postgresChanges(client, sourceOptions), {
        users: (row) => handledNames.push(row.name) && users.invalidate(row.id),
      }),
    async startStandby() {
      const standby = await PostgresServer.start({ settings, standbyOf: { primary, name: 'standby' } })
      onTestFinished(() => standby.stop())
      return standby
    },
    /** Returns once the follower has saved a position after this change. */
    async rename(name: string) {
      await current.sql('update users set name = $1 where id = 1', [name])
      await waitUntil('the change', () => handledNames.includes(name))
      // A later change is handled only after the checkpoint of the earlier one has been written.
      await current.sql('insert into users select max(id) + 1, $1 from users', [`after ${name}`])
      await waitUntil('the next change', () => handledNames.includes(`after ${name}`))
    },
    /** Loses no write, and returns once the follower has polled the standby. */
    async moveTo(standby: PostgresServer) {
      const [{ lsn } = {}] = await primary.sql('select pg_current_wal_flush_lsn() as lsn')
      await waitUntil(
        'the standby has the log',
        async () => (await standby.sql('select where pg_last_wal_receive_lsn() >= $1', [lsn])).length,
      )
      await primary.kill()
      address.moveTo(standby)
      current = standby

      // A poll can report twice: for its repair, and then for its read.
      const countRejections = () =>
        cache.events.filter((event) => event.type === 'follow-failed' && /standby/.test(String(event.cause))).length
      await waitUntil('a whole poll of the standby', () => countRejections() >= 3)
    },
  }
}

async function finishRecovery(standby: PostgresServer): Promise<void> {
  await standby.sql('select pg_wal_replay_resume()')
  await standby.promote()
}

describe.skipIf(!canStartStandby)('a follower that meets a server in recovery', () => {
  it.each<[string, Setup]>([
    ['triggers', {}],
    ['replication through postgres.js', { from: 'replication', driver: 'postgres.js' }],
  ])('with %s, a row that was loaded during the replay is dropped afterwards', async (_, setup) => {
    const { users, follow, startStandby, rename, moveTo } = await setUp(setup)
    await follow()
    const restored = await startStandby()
    await restored.sql('select pg_wal_replay_pause()')
    await rename('new')

    await moveTo(restored)
    expect(await users.get(1)).toBe('old')

    await finishRecovery(restored)
    await waitUntil('the new name', async () => (await users.get(1)) === 'new')
  })

  it('a row that was loaded during the replay is dropped even if the backup predates the change log', async () => {
    captureWarnings() // silences the warning about the missing tables
    const { users, follow, startStandby, rename, moveTo } = await setUp()
    const restored = await startStandby()
    await restored.sql('select pg_wal_replay_pause()')
    await follow()
    await rename('new')

    await moveTo(restored)
    expect(await users.get(1)).toBe('old')

    await finishRecovery(restored)
    await waitUntil('the new name', async () => (await users.get(1)) === 'new')
  })

  it('the cache keeps its entries if the standby has every change, as in a switchover', async () => {
    const { users, countEvents, follow, startStandby, rename, moveTo } = await setUp()
    await follow()
    await rename('new')
    await users.get(100, () => 'cached')
    const standby = await startStandby()

    await moveTo(standby)
    await standby.promote()
    await rename('newer')

    expect(await users.get(100)).toBe('cached')
    expect(countEvents('changes-lost')).toBe(0)
  })
})
