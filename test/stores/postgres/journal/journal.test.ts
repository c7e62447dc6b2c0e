// The journal and the change log must never be read from a standby, which may be missing the newest entries. The
// standby in these tests has stopped replaying, so it has the value `old` of key `k`, while the primary has `new`.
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
const makeEntry = (name: string, value: string) => ({ name, text: JSON.stringify([name, value]), needs: [] })

let primary: PostgresServer
let standby: PostgresServer

function createPoolOfOne(url: string) {
  const pool = createPgPool(url, { max: 1 })
  onTestFinished(() => pool.end())
  return pool
}

const createJournal = (pool: ReturnType<typeof createPgPool>) =>
  postgresJournal(pool, { save: async () => {} }) as JournalBackend<string, string>

beforeAll(async () => {
  primary = await PostgresServer.start()
  standby = await PostgresServer.start({ standbyOf: { primary, name: 'other' } })
  const pool = createPgPool(primary.url)
  await pool.query('create table items (id int)')
  await (postgresChanges(pool) as ChangeSourceBackend).open(['items'])

  await createJournal(pool).append(SCOPE, [makeEntry('k', 'old')])
  await waitUntil('the entry on the standby', () =>
    standby.sql('select 1 from holdfast_journal').then(
      (rows) => rows.length > 0,
      () => false,
    ),
  )

  await standby.sql('select pg_wal_replay_pause()')
  await createJournal(pool).append(SCOPE, [makeEntry('k', 'new')])
  await pool.end()
})
afterAll(async () => {
  await standby?.stop()
  await primary?.stop()
})

/** As after a failover, the pool's open connection leads to a standby, while new connections reach the primary. */
async function createPoolAfterFailover() {
  const proxyTarget = { port: standby.port }
  const proxy = await tcpProxy(proxyTarget)
  onTestFinished(() => proxy.close())
  const pool = createPoolOfOne(`postgres://postgres@${proxy.host}:${proxy.port}/postgres`)
  await pool.query('select 1')

  proxyTarget.port = primary.port
  return pool
}

it('after a failover, the journal reads from the new primary', async () => {
  const journal = createJournal(await createPoolAfterFailover())

  expect(await journal.newest(SCOPE, ['k'])).toMatchObject([{ name: 'k', text: expect.stringContaining('"new"') }])
})

it('after a failover, the change log is opened on the new primary', async () => {
  const log = await (postgresChanges(await createPoolAfterFailover()) as ChangeSourceBackend).open(['items'])
  const position = await log.end()

  await primary.sql('insert into items values (7)')

  expect(await log.read(position)).toMatchObject({ changes: [{ table: 'items', row: { id: 7 } }] })
})

it('behind Pgpool-II, the journal reads from the primary, and not from the standby or the query cache', async () => {
  const pgpool = await PgpoolII.start(primary, standby)
  onTestFinished(() => pgpool.stop())
  const journal = createJournal(createPoolOfOne(pgpool.url))
  expect(await journal.newest(SCOPE, ['cached'])).toEqual([])

  // This write bypasses Pgpool-II, so it would not invalidate a cached result of the read above.
  await createJournal(createPoolOfOne(primary.url)).append(SCOPE, [makeEntry('cached', 'new')])

  expect(await journal.newest(SCOPE, ['cached'])).toMatchObject([
    { name: 'cached', text: expect.stringContaining('"new"') },
  ])
})

it('behind Pgpool-II, each save sets its statement_timeout on the primary, also after a failed save', async () => {
  const pgpool = await PgpoolII.start(primary, standby)
  onTestFinished(() => pgpool.stop())
  const journal = createJournal(createPoolOfOne(pgpool.url))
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
      expect((await tx.query(query)).rows).toEqual([{ timeout: '10s' }]) // the default of `saveTimeoutMs`
    })
  }
})

defineBorrowedClientTests(() => createPoolOfOne(primary.url))
