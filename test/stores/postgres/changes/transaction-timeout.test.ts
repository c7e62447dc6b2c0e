// Decoding a large transaction can take longer than the `transaction_timeout` of Postgres 17 and newer. It would then
// start again at the first row, so the follower turns that timeout off.
import postgresJs from 'postgres4'
import { beforeAll, expect, it, onTestFinished } from 'vitest'
import type { ChangeSourceBackend } from '../../../../src/cache/follow/types.js'
import { systemClock } from '../../../../src/core/clock.js'
import { ReplicationFeed } from '../../../../src/stores/postgres/changes/replication.js'
import { createReplicationClient, SlotStream } from '../../../../src/stores/postgres/changes/stream.js'
import { CacheTables } from '../../../../src/stores/postgres/driver/cache-tables.js'
import type { PgClient } from '../../../../src/stores/postgres/driver/pg-pool.js'
import { type PostgresClient, postgresChanges } from '../../../../src/stores/postgres/index.js'
import { waitUntil } from '../../../servers/waiting.js'
import { PostgresFixture } from '../harness.js'

const fixture = PostgresFixture.forSuite({ major: 18, settings: ['wal_level = logical', "transaction_timeout = '1h'"] })
const followerUrl = () => fixture.server.url.replace('postgres@', 'follower@')
const changeTables = (client: PostgresClient) => new CacheTables(client, 'public', 'holdfast_changes', 'a test')
const hasRows = async (fromClause: string) => (await fixture.server.sql(`select from ${fromClause}`)).length > 0

beforeAll(async () => {
  // Only the role `follower` gets the server's timeout.
  await fixture.server.sql(`alter role postgres set transaction_timeout = 0;
    create role follower superuser login;
    create table items (id serial primary key, body text)`)
  const log = await (postgresChanges(fixture.createPool(), { from: 'replication' }) as ChangeSourceBackend).open([
    'items',
  ])
  await log.release()

  // For that role, these wrappers replace the built-in functions, and record the timeout under which they run.
  await fixture.server.sql(`alter role follower set search_path = public, pg_catalog;
    create table calls (step text, timeout text default current_setting('transaction_timeout'));
    create function public.pg_logical_slot_peek_binary_changes(name, pg_lsn, int, variadic text[])
      returns table (lsn pg_lsn, xid xid, data bytea) language plpgsql as $$ begin
        return query select * from pg_catalog.pg_logical_slot_peek_binary_changes($1, $2, $3, variadic $4);
        insert into calls values ('decode');
      end $$;
    create function public.pg_replication_slot_advance(name, pg_lsn) returns text language sql as $$
      select pg_catalog.pg_replication_slot_advance($1, $2);
      insert into calls values ('advance') returning step $$`)
})

it('a poll turns off transaction_timeout to decode and advance the slot, and restores it afterwards', async () => {
  const sql = postgresJs(followerUrl(), { max: 1 })
  onTestFinished(() => sql.end())
  const feed = new ReplicationFeed(changeTables(sql), sql, systemClock)
  await fixture.server.sql('insert into items default values')
  const [slot] = await fixture.server.sql<{ state: string }>(`select ${feed.stateSql} as state`)

  expect(await feed.fillInbox(String(slot?.state))).toBe(true)

  expect(await fixture.server.sql('select * from calls order by step desc')).toEqual([
    { step: 'decode', timeout: '0' },
    { step: 'advance', timeout: '0' },
  ])
  expect([...(await sql`show transaction_timeout`)]).toEqual([{ transaction_timeout: '1h' }])
})

async function setServerTimeout(timeout: string): Promise<void> {
  await fixture.server.sql(`alter system set transaction_timeout = '${timeout}'`)
  await fixture.server.sql('select pg_reload_conf()')
}

it('a stream delivers a transaction that takes longer to read than transaction_timeout allows', async () => {
  const pool = fixture.createPool({}, followerUrl())
  const stream = new SlotStream(createReplicationClient(pool) as PgClient, systemClock)
  onTestFinished(() => stream.close())
  expect(await stream.open(changeTables(pool))).toBe(true)
  // The timeout is shortened only now, so that it cannot interrupt the statements that open the stream.
  await setServerTimeout('100ms')
  onTestFinished(() => setServerTimeout('1h'))

  // These 24 MB exceed the buffers of the stream and its sockets, so the server has to wait for the reader.
  const rowCount = 240
  await fixture.server.sql(`insert into items (body) select repeat('x', 100000) from generate_series(1, ${rowCount})`)
  await waitUntil('the server to wait for the reader or give up', async () => {
    return !(await hasRows(
      `pg_stat_activity where pid = ${stream.pid} and wait_event is distinct from 'WalSenderWriteData'`,
    ))
  })
  await fixture.server.sql('select pg_sleep(0.2)') // twice the timeout

  const beyondAnyLsn = 2n ** 64n
  let receivedRows = 0
  while (receivedRows < rowCount) {
    const batch = await stream.peek(beyondAnyLsn)
    receivedRows += batch.messages.filter(({ length }) => length > 100_000).length
    stream.confirm(batch)
  }
  expect(stream.isClosed).toBe(false)
})
