// Before Postgres 18, a slot cannot decode a write that was made while its publication was missing, as in a restore.
import { execFileSync } from 'node:child_process'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import type { ChangeSourceBackend } from '../../../../src/cache/follow/types.js'
import { systemClock } from '../../../../src/core/clock.js'
import { ReplicationFeed } from '../../../../src/stores/postgres/changes/replication.js'
import { CacheTables } from '../../../../src/stores/postgres/driver/cache-tables.js'
import { postgresChanges } from '../../../../src/stores/postgres/index.js'
import { waitUntil } from '../../../servers/waiting.js'
import { getClientKind } from '../clients.js'
import { captureError, PostgresFixture, uniqueName } from '../harness.js'

const bench = PostgresFixture.forSuite({ major: 15, settings: ['wal_level = logical', 'max_replication_slots = 20'] })
const SLOT = 'pg_replication_slots where database = current_database()'
const NO_PUBLICATION = 'publication "holdfast_changes" does not exist'

async function followedDatabase(kind: 'pg' | 'postgres.js') {
  const name = uniqueName('stuck')
  await bench.server.sql(`create database ${name}`)
  const url = bench.server.url.replace(/postgres$/, name)
  const pool = bench.createPool({}, url)
  await pool.query('create table items (id int primary key); insert into items values (1)')
  const { client } = bench.closeAfterSuite(getClientKind(kind).open(url))
  const log = await (postgresChanges(client, { from: 'replication' }) as ChangeSourceBackend).open(['items'])
  onTestFinished(() => log.release())
  const hasSlot = async (condition = 'true') =>
    (await pool.query(`select from ${SLOT} and ${condition}`)).rowCount === 1
  return { url, pool, client, log, hasSlot }
}

describe.each([
  ['a streamed slot', 'pg'],
  ['a polled slot', 'postgres.js'],
] as const)('%s', (_, kind) => {
  it('is replaced after a restore, which clears the caches, and delivers changes again', async () => {
    const { url, pool, log, hasSlot } = await followedDatabase(kind)
    let position = await log.end()
    const backup = execFileSync(bench.server.programPath('pg_dump'), ['--clean', url])
    execFileSync(bench.server.programPath('psql'), ['-X', '-q', url], { input: backup, stdio: 'pipe' })
    await waitUntil('the slot is dropped', async () => (await captureError(log.read(position))) && !(await hasSlot()))

    await log.maintain()
    await pool.query('insert into items values (2)')
    const rows: unknown[] = []
    await waitUntil('the new row', async () => {
      const batch = await log.read(position)
      position = batch?.position ?? position
      rows.push(...(batch?.changes ?? []).map(({ row }) => row))
      return batch?.changes.some(({ row }) => row?.id === 2)
    })
    expect(rows).toContain(null)
  })

  it('is kept while the publication is missing', async () => {
    const { pool, log, hasSlot } = await followedDatabase(kind)
    const position = await log.end()
    await pool.query('drop publication holdfast_changes; insert into items values (2)')
    expect(String(await waitUntil('a failed read', () => captureError(log.read(position))))).toContain(NO_PUBLICATION)
    expect(await hasSlot()).toBe(true)
  })
})

describe('a failed poll rethrows its error', () => {
  /** Reads the slot's state now. `failWith` later fails a poll that began with that state. */
  async function beginPoll() {
    const database = await followedDatabase('postgres.js')
    const tables = new CacheTables(database.client, 'public', 'holdfast_changes', 'a test')
    const replication = new ReplicationFeed(tables, database.client, systemClock)
    const [[state = ''] = []] = await tables.catalog(`select ${replication.stateSql}`)
    async function failWith(code: string, message: string): Promise<void> {
      const error = Object.assign(new Error(message), { code })
      vi.spyOn(tables.driver, 'transaction').mockRejectedValue(error)
      await expect(replication.fillInbox(state)).rejects.toBe(error)
    }
    return { ...database, failWith }
  }

  it('and drops the slot only if the error is about the missing publication', async () => {
    const { failWith, hasSlot } = await beginPoll()
    await failWith('42704', 'type "mood" does not exist')
    await failWith('42704', 'replication slot "holdfast_changes_5" does not exist')
    await failWith('42P01', 'relation "public.holdfast_changes" does not exist')
    expect(await hasSlot()).toBe(true)
    await failWith('42704', NO_PUBLICATION)
    expect(await hasSlot()).toBe(false)
  })

  it('and keeps a slot that another process has created meanwhile', async () => {
    const { pool, log, failWith, hasSlot } = await beginPoll()
    await pool.query(`select pg_drop_replication_slot(slot_name) from ${SLOT}`)
    await log.maintain()
    await failWith('42704', NO_PUBLICATION)
    expect(await hasSlot()).toBe(true)
  })

  it('and keeps a slot that another process is reading', async () => {
    const { url, pool, failWith, hasSlot } = await beginPoll()
    const [{ slot_name }] = (await pool.query(`select slot_name from ${SLOT}`)).rows
    const reader = await bench.createPool({}, `${url}?replication=database`).connect()
    onTestFinished(() => reader.release(true))
    const options = "proto_version '1', publication_names 'holdfast_changes'"
    void captureError(reader.query(`START_REPLICATION SLOT ${slot_name} LOGICAL 0/0 (${options})`))
    await waitUntil('an active slot', () => hasSlot('active'))
    await failWith('42704', NO_PUBLICATION)
    expect(await hasSlot()).toBe(true)
  })
})
