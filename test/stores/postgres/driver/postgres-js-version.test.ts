// postgres.js 3 can give a statement the rows or the transaction of another one, so only fences accept it.
import { mkdirSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import postgres from 'postgres'
import { describe, expect, it, onTestFinished } from 'vitest'
import {
  type PostgresClient,
  postgresChanges,
  postgresFence,
  postgresJournal,
  postgresRecords,
  postgresStore,
} from '../../../../src/stores/postgres/index.js'
import { createWorkspace } from '../../../cli/harness.js'
import { ROOT } from '../../../runner/projects.js'
import { waitUntil } from '../../../servers/waiting.js'
import { requireOldClient } from '../../older-clients.js'
import { makeGrant, PostgresFixture } from '../harness.js'

const fixture = PostgresFixture.forSuite({ clock: true })

const FEATURES: Record<string, (client: PostgresClient) => unknown> = {
  postgresStore: (client) => postgresStore(client),
  "the store's listen option": (client) => postgresStore(fixture.createPool(), { listen: client }),
  postgresRecords: (client) => postgresRecords(client),
  postgresJournal: (client) => postgresJournal(client, { save: async () => {} }),
  postgresChanges: (client) => postgresChanges(client),
}

describe.each(['oldest', 'latest'])('the %s postgres.js 3', (release) => {
  it.each(Object.entries(FEATURES))('is refused by %s, without printing its password', (_, create) => {
    const connect = release === 'oldest' ? requireOldClient<typeof postgres>('postgres') : postgres
    const sql = connect(fixture.server.url.replace('@', ':s3cret@'), { prepare: false })

    expect(() => create(sql)).toThrow(/must not be postgres.js 3.*pass a Pool of pg/)
    expect(() => create(sql)).not.toThrow('s3cret')
  })
})

// The driver would give the error of a terminated session to the application's next query.
it("a fence on a read-only server does not end the application's sessions of postgres.js 3", async () => {
  const fence = postgresFence()
  await fence.install(fixture.createPool())
  const sql = postgres(fixture.server.url, { max: 1 })
  onTestFinished(() => sql.end({ timeout: 1 }))
  await sql`set default_transaction_read_only = on`
  const sessionBefore = await sql`select pg_backend_pid()`
  fixture.server.setClock(10) // Holdfast spares connections that are younger than five seconds.

  await expect(fence.transaction(sql, makeGrant('key', 'a'))).rejects.toThrow('read-only')

  expect(await sql`select pg_backend_pid()`).toEqual(sessionBefore)
})

it('in a project with postgres.js 3, the CLI uses the pg that is installed beside it', async () => {
  const workspace = createWorkspace()
  mkdirSync(workspace.file('node_modules'))
  symlinkSync(join(ROOT, 'node_modules/postgres'), workspace.file('node_modules/postgres'))
  const holder = workspace.start('run', 'key', '--store', fixture.server.url, '--', 'sleep', '600')
  onTestFinished(() => void holder.kill('SIGTERM'))

  const store = fixture.createStore()
  await waitUntil('the holder', () => store.inspect('key'))

  // postgres.js gives its sessions this name.
  expect(await fixture.server.sql("select from pg_stat_activity where application_name = 'postgres.js'")).toEqual([])
})
