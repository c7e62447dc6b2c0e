// The `promote` helper must not hold a snapshot while it waits. A snapshot can block the replay that the promotion
// needs, until Postgres cancels its statement after 30 s.
import { expect, it, onTestFinished } from 'vitest'
import { canStartStandby, PostgresServer } from './postgres.js'
import { waitUntil } from './waiting.js'

it.runIf(canStartStandby)('promote() succeeds on a standby that has yet to replay a vacuum', async () => {
  const primary = await PostgresServer.start()
  onTestFinished(() => primary.stop())
  await primary.sql('create table items as select 1 as version')
  const standby = await PostgresServer.start({ standbyOf: { primary, name: 'standby' } })
  onTestFinished(() => standby.stop())
  await waitUntil('replication', async () => (await standby.sql('select from pg_stat_wal_receiver')).length > 0)

  // The standby receives these changes, but replays them only during the promotion. The vacuum removes version 1 of the
  // row, which a snapshot on the paused standby would still need.
  await standby.sql('select pg_wal_replay_pause()')
  await primary.sql('update items set version = 2')
  await primary.sql('vacuum items')
  await primary.sql('update items set version = 3')

  const [flushed] = await primary.sql<{ lsn: string }>('select pg_current_wal_flush_lsn() as lsn')
  const hasReceivedWal = async () =>
    (await standby.sql('select where pg_last_wal_receive_lsn() >= $1', [flushed?.lsn])).length > 0
  await waitUntil('the standby has received the WAL', hasReceivedWal)

  await standby.promote()

  // The new primary accepts writes, and has replayed everything up to version 3.
  expect(await standby.sql('update items set version = version + 1 returning version')).toEqual([{ version: 4 }])
})
