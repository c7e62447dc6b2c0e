// Before Postgres 18, a slot cannot decode a write that was made while its publication was missing, as in a restore.
// Such a slot is stuck for good, so Holdfast drops and replaces it, but must not drop a healthy slot by mistake.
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

// Each test leaves a slot behind in its own database, so the server must allow many slots.
const fixture = PostgresFixture.forSuite({ major: 15, settings: ['wal_level = logical', 'max_replication_slots = 20'] })
/** The `from` clause for the slot of the current test's database. */
const SLOT = 'pg_replication_slots where database = current_database()'
const NO_PUBLICATION_MESSAGE = 'publication "holdfast_changes" does not exist'
const UNDEFINED_OBJECT = '42704'
const UNDEFINED_TABLE = '42P01'

async function createFollowedDatabase(clientName: 'pg' | 'postgres.js') {
  const name = uniqueName('stuck')
  await fixture.server.sql(`create database ${name}`)
  const url = fixture.server.url.replace(/postgres$/, name)
  const pool = fixture.createPool({}, url)
  await pool.query('create table items (id int primary key); insert into items values (1)')

  const { client } = fixture.closeAfterSuite(getClientKind(clientName).open(url))
  const log = await (postgresChanges(client, { from: 'replication' }) as ChangeSourceBackend).open(['items'])
  onTestFinished(() => log.release())

  const hasSlot = async (condition = 'true') =>
    (await pool.query(`select from ${SLOT} and ${condition}`)).rowCount === 1
  return { url, pool, client, log, hasSlot }
}

describe.each([
  ['a streamed slot', 'pg'],
  ['a polled slot', 'postgres.js'],
] as const)('%s', (_, clientName) => {
  it('after a restore, the stuck slot is replaced, the caches are cleared, and changes arrive again', async () => {
    const { url, pool, log, hasSlot } = await createFollowedDatabase(clientName)
    let position = await log.end()

    const backup = execFileSync(fixture.server.programPath('pg_dump'), ['--clean', url])
    execFileSync(fixture.server.programPath('psql'), ['-X', '-q', url], { input: backup, stdio: 'pipe' })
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

    // A null row tells the caches to clear themselves.
    expect(rows).toContain(null)
  })

  // A new slot would get stuck too.
  it('a stuck slot is kept while the publication is still missing', async () => {
    const { pool, log, hasSlot } = await createFollowedDatabase(clientName)
    const position = await log.end()

    await pool.query('drop publication holdfast_changes; insert into items values (2)')
    const error = await waitUntil('a failed read', () => captureError(log.read(position)))

    expect(String(error)).toContain(NO_PUBLICATION_MESSAGE)
    expect(await hasSlot()).toBe(true)
  })
})

describe('errors of a poll', () => {
  /**
   * Reads the slot's state now. `failPollWith` later makes a poll that began with that state fail, and checks that the
   * error is rethrown.
   */
  async function beginPoll() {
    const database = await createFollowedDatabase('postgres.js')
    const changeTables = new CacheTables(database.client, 'public', 'holdfast_changes', 'a test')
    const feed = new ReplicationFeed(changeTables, database.client, systemClock)
    const [[state = ''] = []] = await changeTables.catalog(`select ${feed.stateSql}`)

    async function failPollWith(code: string, message: string): Promise<void> {
      const error = Object.assign(new Error(message), { code })
      vi.spyOn(changeTables.driver, 'transaction').mockRejectedValue(error)
      await expect(feed.fillInbox(state)).rejects.toBe(error)
    }
    return { ...database, failPollWith }
  }

  it('a failed poll drops the slot only if its error is about the missing publication', async () => {
    const { failPollWith, hasSlot } = await beginPoll()

    await failPollWith(UNDEFINED_OBJECT, 'type "mood" does not exist')
    await failPollWith(UNDEFINED_OBJECT, 'replication slot "holdfast_changes_5" does not exist')
    await failPollWith(UNDEFINED_TABLE, 'relation "public.holdfast_changes" does not exist')
    expect(await hasSlot()).toBe(true)

    await failPollWith(UNDEFINED_OBJECT, NO_PUBLICATION_MESSAGE)
    expect(await hasSlot()).toBe(false)
  })

  it('a failed poll keeps a slot that another process has created meanwhile', async () => {
    const { pool, log, failPollWith, hasSlot } = await beginPoll()
    await pool.query(`select pg_drop_replication_slot(slot_name) from ${SLOT}`)
    await log.maintain()

    await failPollWith(UNDEFINED_OBJECT, NO_PUBLICATION_MESSAGE)

    expect(await hasSlot()).toBe(true)
  })

  it('a failed poll keeps a slot that another process is reading', async () => {
    const { url, pool, failPollWith, hasSlot } = await beginPoll()
    const [{ slot_name }] = (await pool.query(`select slot_name from ${SLOT}`)).rows
    const reader = await fixture.createPool({}, `${url}?replication=database`).connect()
    onTestFinished(() => reader.release(true))
    const options = "proto_version '1', publication_names 'holdfast_changes'"
    void captureError(reader.query(`START_REPLICATION SLOT ${slot_name} LOGICAL 0/0 (${options})`))
    await waitUntil('an active slot', () => hasSlot('active'))

    await failPollWith(UNDEFINED_OBJECT, NO_PUBLICATION_MESSAGE)

    expect(await hasSlot()).toBe(true)
  })
})
