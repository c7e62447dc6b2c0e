import { expect, it, onTestFinished } from 'vitest'
import { canStartStandby, PostgresServer } from './postgres.js'
import { waitUntil } from './waiting.js'

it.runIf(canStartStandby)('promotes a standby that has yet to replay the removal of old rows', async () => {
  const primary = await PostgresServer.start()
  onTestFinished(() => primary.stop())
  await primary.sql('create table items as select 1 as version')
  const standby = await PostgresServer.start({ standbyOf: { primary, name: 'standby' } })
  onTestFinished(() => standby.stop())
  await waitUntil('replication', async () => (await standby.sql('select from pg_stat_wal_receiver')).length > 0)
  await standby.sql('select pg_wal_replay_pause()')
  await primary.sql('update items set version = 2')
  await primary.sql('vacuum items')
  await primary.sql('update items set version = 3')
  const [written] = await primary.sql<{ lsn: string }>('select pg_current_wal_flush_lsn() as lsn')
  const received = () => standby.sql('select where pg_last_wal_receive_lsn() >= $1', [written?.lsn])
  await waitUntil('the log', async () => (await received()).length > 0)

  await standby.promote()

  expect(await standby.sql('update items set version = version + 1 returning version')).toEqual([{ version: 4 }])
})
