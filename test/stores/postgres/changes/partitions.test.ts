// Postgres copies Holdfast's trigger to each new partition, for which the table's owner needs `execute` on the trigger's
// function. That owner is often not the role that installed the trigger.
import { expect, it, onTestFinished } from 'vitest'
import { type PostgresChangesOptions, postgresChanges } from '../../../../src/stores/postgres/index.js'
import { openCache } from '../../../cache/helpers.js'
import { useServers } from '../../../cache/patterns/fixture.js'
import { captureWarnings, hasNoEvent } from '../../../core/capture-warnings.js'
import { waitUntil } from '../../../servers/waiting.js'
import { createPgPool } from '../clients.js'

const createFixture = useServers()

const CREATE_PARTITION_SQL = 'create table events_1 partition of events for values from (100) to (200)'
const ATTACH_PARTITION_SQL = `create table events_1 (like events);
  alter table events attach partition events_1 for values from (100) to (200)`

/** `owner` owns the partitioned table `events`, `app` follows it, and `other` has nothing to do with it. */
async function setUp(options: PostgresChangesOptions = {}) {
  const { pool: admin, url, prefix } = await createFixture()
  // Roles belong to the whole server, so each test has its own. The names need quotes.
  const createRole = async (name: string) => {
    const user = `${prefix}-${name}`
    await admin.query(`create role "${user}" login`)
    const pool = createPgPool(url.replace('postgres@', `${user}@`))
    onTestFinished(() => pool.end())
    return { quoted: `"${user}"`, pool }
  }
  const [owner, app, other] = [await createRole('owner'), await createRole('app'), await createRole('other')]
  await admin.query(`revoke create on schema public from public;
    grant create on schema public to ${owner.quoted}, ${other.quoted}`)
  await owner.pool.query('create table events (id int) partition by range (id)')

  const changedIds: number[] = []
  const follow = (pool = app.pool) =>
    openCache().follow(postgresChanges(pool, options), { events: (row) => changedIds.push(row.id) })
  return {
    admin,
    owner,
    app,
    other,
    follow,
    /** Runs the SQL that follows the first line of the privilege error. */
    async installAsAdministrator() {
      const { message } = await follow().catch((error) => error)
      await admin.query(message.slice(message.indexOf('\n')))
    },
    async expectNewPartitionFollowed() {
      await admin.query('insert into events values (150)')
      await waitUntil('the change', () => changedIds.includes(150))
    },
  }
}

it.each<[string, string, PostgresChangesOptions]>([
  ['create a partition', CREATE_PARTITION_SQL, {}],
  ['attach a partition', ATTACH_PARTITION_SQL, {}],
  ['create a partition of a table with chosen columns', CREATE_PARTITION_SQL, { columns: { events: ['id'] } }],
])('after an administrator has run the SQL that follow prints, the owner can %s', async (_, sql, options) => {
  const { owner, follow, installAsAdministrator, expectNewPartitionFollowed } = await setUp(options)
  await installAsAdministrator()
  await follow()

  await owner.pool.query(sql)

  await expectNewPartitionFollowed()
})

it('after a follower with the trigger privilege has installed the triggers, the owner can add a partition', async () => {
  const { admin, owner, app, follow, expectNewPartitionFollowed } = await setUp()
  await admin.query(`grant create on schema public to ${app.quoted}; grant trigger on events to ${app.quoted}`)
  await follow()

  await owner.pool.query(CREATE_PARTITION_SQL)

  await expectNewPartitionFollowed()
})

it('the owner of a partition that is itself partitioned can add a partition to it', async () => {
  const { admin, other, follow, expectNewPartitionFollowed } = await setUp()
  await admin.query(`${CREATE_PARTITION_SQL} partition by range (id); alter table events_1 owner to ${other.quoted}`)
  await follow(admin)

  await other.pool.query('create table events_1_rest partition of events_1 default')

  await expectNewPartitionFollowed()
})

it("a role that owns no followed table cannot use the trigger's function", async () => {
  const { admin, other, follow } = await setUp()
  await follow(admin)

  const creating = other.pool.query(`create table own (id int);
    create trigger copy after insert on own for each row execute function holdfast_changes_record('public.events')`)

  await expect(creating).rejects.toThrow('permission denied for function')
})

it('after a change of owner, an unprivileged follower starts silently, and the documented grant works', async () => {
  const warnings = captureWarnings(hasNoEvent)
  const { admin, other, follow, installAsAdministrator, expectNewPartitionFollowed } = await setUp()
  await installAsAdministrator()
  await admin.query(`alter table events owner to ${other.quoted}`)

  await follow()
  expect(warnings).toEqual([])
  await expect(other.pool.query(CREATE_PARTITION_SQL)).rejects.toThrow('permission denied for function')

  await admin.query(`grant execute on function holdfast_changes_record to ${other.quoted}`)
  await other.pool.query(CREATE_PARTITION_SQL)
  await expectNewPartitionFollowed()
})
