// Read-only commands change nothing, on any store: `holdfast ls` on the wrong database must not leave tables there.
// The Kubernetes case is in stores/kubernetes.test.ts, which has an API server.
import { existsSync, readdirSync, statSync, writeFileSync } from 'node:fs'
import { afterEach, describe, expect, it } from 'vitest'
import { EtcdServer, etcdctl } from '../../servers/etcd.js'
import { MysqlServer } from '../../servers/mysql.js'
import { NatsServer } from '../../servers/nats.js'
import { PostgresServer } from '../../servers/postgres.js'
import { RedisServer, redisCli } from '../../servers/redis.js'
import { createWorkspace, type Workspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'
import { expectReadsChangeNothing } from './read-only-commands.js'

const cleanups: (() => unknown)[] = []
afterEach(async () => {
  for (const cleanUp of cleanups.splice(0).reverse()) await cleanUp()
})

function createWorkspaceOn(url: string): Workspace {
  const workspace = createWorkspace()
  workspace.env.HOLDFAST_STORE = url
  return workspace
}

describe('read-only commands change nothing', () => {
  it('on SQLite, if the file is missing', async () => {
    const workspace = createWorkspace()

    await expectReadsChangeNothing(workspace, async () => readdirSync(workspace.folder))
  })

  it('on SQLite, if the file is empty', async () => {
    const workspace = createWorkspace()
    writeFileSync(workspace.file('leases.db'), '')

    await expectReadsChangeNothing(workspace, async () => [
      readdirSync(workspace.folder),
      statSync(workspace.file('leases.db')).size,
    ])
  })

  it('in the home directory, where the local store would be', async () => {
    const workspace = createWorkspaceOn('local')

    expect((await runCliInProcess(workspace, 'ls')).code).toBe(0)
    expect((await runCliInProcess(workspace, 'doctor')).code).toBe(0)

    expect(existsSync(workspace.file('.local'))).toBe(false)
  })

  it('on Postgres', async () => {
    // Without fsync, doctor would report a problem.
    const server = await PostgresServer.start({ settings: ['fsync = on'] })
    cleanups.push(() => server.stop())

    await expectReadsChangeNothing(createWorkspaceOn(server.url), async () => {
      const schemaObjects =
        await server.sql(`select relname as name from pg_class where relnamespace = 'public'::regnamespace
        union all select proname from pg_proc where pronamespace = 'public'::regnamespace order by 1`)
      return [
        schemaObjects,
        schemaObjects.length === 0 ? [] : await server.sql('select key, token from holdfast_lease'),
      ]
    })
  })

  it('on MySQL', async () => {
    const server = await MysqlServer.start()
    cleanups.push(() => server.stop())
    const pool = server.pool({ database: 'test' })
    cleanups.push(() => pool.end())

    await expectReadsChangeNothing(createWorkspaceOn(`mysql://root@127.0.0.1:${server.port}/test`), async () => {
      const [schemaObjects] = await pool.query(`select table_schema, table_name from information_schema.tables
        union all select routine_schema, routine_name from information_schema.routines order by 1, 2`)
      const [tables] = await pool.query("show tables like 'holdfast%'")
      const rows = (tables as []).length === 0 ? [] : await pool.query('select lease_key, token from holdfast_lease')
      return [schemaObjects, rows[0]]
    })
  })

  it('on NATS', async () => {
    const server = await NatsServer.start()
    cleanups.push(() => server.stop())

    await expectReadsChangeNothing(createWorkspaceOn(`nats://127.0.0.1:${server.port}`), async () => {
      // NATS's monitoring endpoint for JetStream.
      const response = await fetch(`http://127.0.0.1:${server.httpPort}/jsz`)
      const { streams, messages } = (await response.json()) as { streams: number; messages: number }
      return { streams, messages }
    })
  })

  it('on Redis', async () => {
    const server = await RedisServer.start()
    cleanups.push(() => server.stop())

    await expectReadsChangeNothing(createWorkspaceOn(`redis://127.0.0.1:${server.port}`), async () =>
      (await redisCli(server.port, 'keys', '*')).split('\n').sort(),
    )
  })

  it('on etcd', async () => {
    const server = await EtcdServer.start()
    cleanups.push(() => server.stop())

    await expectReadsChangeNothing(createWorkspaceOn(`etcd://127.0.0.1:${server.port}`), () =>
      etcdctl(server.url, 'get', '--prefix', '', '--keys-only'),
    )
  })
})
