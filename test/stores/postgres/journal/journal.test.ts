// A standby must never answer for the journal or the change log: it may lack the newest entries.
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import type { ChangeSourceBackend } from '../../../../src/cache/follow/types.js'
import type { JournalBackend } from '../../../../src/cache/write/journal.js'
import { postgresChanges, postgresJournal } from '../../../../src/stores/postgres/index.js'
import { tcpProxy } from '../../../../src/testing/proxy.js'
import { PgpoolII, PostgresServer } from '../../../servers/postgres.js'
import { waitUntil } from '../../../servers/waiting.js'
import { createPgPool } from '../clients.js'
import { defineBorrowedClientTests } from './borrowed-cases.js'

const SCOPE = { namespace: 'n', prefix: '', meets: [] }
const entry = (name: string, value: string) => ({ name, text: JSON.stringify([name, value]), needs: [] })

let primary: PostgresServer
let standby: PostgresServer

function poolAt(url: string) {
  const pool = createPgPool(url, { max: 1 })
  onTestFinished(() => pool.end())
  return pool
}

const journalOn = (pool: ReturnType<typeof createPgPool>) =>
  postgresJournal(pool, { save: async () => {} }) as JournalBackend<string, string>

beforeAll(async () => {
  primary = await PostgresServer.start()
  standby = await PostgresServer.start({ standbyOf: { primary, name: 'other' } })
  const pool = createPgPool(primary.url)
  await pool.query('create table items (id int)')
  await (postgresChanges(pool) as ChangeSourceBackend).open(['items'])
  await journalOn(pool).append(SCOPE, [entry('k', 'old')])
  await waitUntil('the entry on the standby', () =>
    standby.sql('select 1 from holdfast_journal').then(
      (rows) => rows.length > 0,
      () => false,
    ),
  )
  await standby.sql('select pg_wal_replay_pause()')
  await journalOn(pool).append(SCOPE, [entry('k', 'new')])
  await pool.end()
})
afterAll(async () => {
  await standby?.stop()
  await primary?.stop()
})

/** A pool with one connection to the standby, whose address leads to the primary. */
async function poolAfterFailover() {
  const address = { port: standby.port }
  const proxy = await tcpProxy(address)
  onTestFinished(() => proxy.close())
  const pool = poolAt(`postgres://postgres@${proxy.host}:${proxy.port}/postgres`)
  await pool.query('select 1')
  address.port = primary.port
  return pool
}

it('after a failover, the journal reads from the new primary', async () => {
  expect(await journalOn(await poolAfterFailover()).newest(SCOPE, ['k'])).toMatchObject([
    { name: 'k', text: expect.stringContaining('"new"') },
  ])
})

it('after a failover, the change log is opened on the new primary', async () => {
  const log = await (postgresChanges(await poolAfterFailover()) as ChangeSourceBackend).open(['items'])
  const position = await log.end()
  await primary.sql('insert into items values (7)')
  expect(await log.read(position)).toMatchObject({ changes: [{ table: 'items', row: { id: 7 } }] })
})

it('behind Pgpool-II with a cache and a standby for SELECTs, the journal reads from the primary', async () => {
  const pgpool = await PgpoolII.start(primary, standby)
  onTestFinished(() => pgpool.stop())
  const journal = journalOn(poolAt(pgpool.url))
  expect(await journal.newest(SCOPE, ['cached'])).toEqual([])
  await journalOn(poolAt(primary.url)).append(SCOPE, [entry('cached', 'new')])
  expect(await journal.newest(SCOPE, ['cached'])).toMatchObject([
    { name: 'cached', text: expect.stringContaining('"new"') },
  ])
})

it('behind Pgpool-II, each transaction of a saver sets its limits on the primary, also after a failure', async () => {
  const pgpool = await PgpoolII.start(primary, standby)
  onTestFinished(() => pgpool.stop())
  const journal = journalOn(poolAt(pgpool.url))
  const request = {
    ...SCOPE,
    namespace: 'limits',
    limit: 1,
    except: [],
    wait: true,
    signal: new AbortController().signal,
  }
  await expect(journal.take(request, () => Promise.reject(new Error('a failed save')))).rejects.toThrow('a failed save')
  // The DELETE makes Pgpool-II send the query to the primary.
  const query = "with w as (delete from items where false) select current_setting('statement_timeout') as timeout"
  for (const _ of [1, 2]) {
    await journal.take(request, async (tx: ReturnType<typeof createPgPool>) => {
      expect((await tx.query(query)).rows).toEqual([{ timeout: '10s' }])
    })
  }
})

defineBorrowedClientTests(() => poolAt(primary.url))
