// Follows the switchover steps of docs/stores/postgres.md with a streaming standby, using the SQL from that page.
import pg from 'pg'
import { expect, it, onTestFinished } from 'vitest'
import { postgresStore } from '../../../../src/stores/postgres/index.js'
import { tcpProxy } from '../../../../src/testing/proxy.js'
import { canStartStandby, PostgresServer } from '../../../servers/postgres.js'
import { waitUntil } from '../../../servers/waiting.js'
import { readDocSection } from '../../page-section.js'
import { acquireOrThrow, captureError, makeAcquireRequest } from '../harness.js'

// The page has a placeholder for the database's name, and gives each `alter database` command in backticks.
const documentedSteps = readDocSection('stores/postgres.md', 'alter database NAME').replaceAll('NAME', 'postgres')
const [retireOldPrimarySql = '', ...prepareNewPrimarySql] =
  documentedSteps.match(/(?<=`)[^`]*alter database postgres[^`]*/g) ?? []

it.skipIf(!canStartStandby)('after the documented switchover, only the promoted standby grants locks', async () => {
  const primary = await PostgresServer.start()
  onTestFinished(() => primary.stop())
  const standby = await PostgresServer.start({ standbyOf: { primary, name: 'standby' } })
  onTestFinished(() => standby.stop())

  // The proxy stands for the database's address. Changing `proxyTarget` redirects only new connections.
  const proxyTarget = { port: primary.port }
  const proxy = await tcpProxy(proxyTarget)
  onTestFinished(() => proxy.close())
  const pool = new pg.Pool({ host: '127.0.0.1', port: proxy.port, user: 'postgres' }).on('error', () => {})
  onTestFinished(() => pool.end())
  const store = postgresStore(pool, { listen: false })
  onTestFinished(() => store.close())
  await acquireOrThrow(store, 'before', 'a')

  // The old primary becomes read-only for new sessions, and its existing sessions are terminated.
  await primary.sql(retireOldPrimarySql)
  await primary.sql(`select pg_terminate_backend(pid) from pg_stat_activity
    where datname = current_database() and pid <> pg_backend_pid()`)
  await waitUntil('the end of the sessions', () => pool.totalCount === 0)
  expect(String(await captureError(store.acquire(makeAcquireRequest('during', 'a'))))).toContain(
    'default_transaction_read_only',
  )

  // The standby has caught up once it has the read-only setting, which was the old primary's last write.
  await waitUntil('the standby', async () => (await standby.sql('select from pg_db_role_setting')).length > 0)
  await standby.promote()
  for (const sql of prepareNewPrimarySql) await standby.sql(sql)
  proxyTarget.port = standby.port

  await standby.sql('create table orders (id int)') // the application can write too
  await waitUntil('a grant from the new primary', () => acquireOrThrow(store, 'after', 'a').catch(() => undefined))
  expect(await store.acquire(makeAcquireRequest('before', 'b'))).toMatchObject({ is: 'held' })
  expect(await primary.sql('select key from holdfast_lease')).toEqual([{ key: 'before' }])
})
