// Commands that read change nothing, on any store: `holdfast ls` on the wrong database must not leave tables there.
// The case of Kubernetes is in stores/kubernetes.test.ts, which has an API server.
import { existsSync, readdirSync, statSync, writeFileSync } from 'node:fs'
import { afterEach, describe, expect, it } from 'vitest'
import { EtcdServer, etcdctl } from '../../servers/etcd.js'
import { MysqlServer } from '../../servers/mysql.js'
import { NatsServer } from '../../servers/nats.js'
import { PostgresServer } from '../../servers/postgres.js'
import { RedisServer, redisCli as redis } from '../../servers/redis.js'
import { createWorkspace, type Workspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'
import { expectReadsChangeNothing } from './read-only-commands.js'

const stops: (() => unknown)[] = []
afterEach(async () => {
  for (const stop of stops.splice(0).reverse()) await stop()
})

function on(url: string): Workspace {
  const at = createWorkspace()
  at.env.HOLDFAST_STORE = url
  return at
}

describe('ls, show, watch, doctor, and revoke of an unknown key, change nothing', () => {
  it('on SQLite, where the file is missing', async () => {
    const at = createWorkspace()
    await expectReadsChangeNothing(at, async () => readdirSync(at.folder))
  })

  it('on SQLite, where the file is empty', async () => {
    const at = createWorkspace()
    writeFileSync(at.file('leases.db'), '')
    await expectReadsChangeNothing(at, async () => [readdirSync(at.folder), statSync(at.file('leases.db')).size])
  })

  it('in the home directory, where the default store would be', async () => {
    const at = on('')
    expect((await runCliInProcess(at, 'ls')).code).toBe(0)
    expect((await runCliInProcess(at, 'doctor')).code).toBe(0)
    expect(existsSync(at.file('.local'))).toBe(false)
  })

  it('on Postgres', async () => {
    const server = await PostgresServer.start({ settings: ['fsync = on'] })
    stops.push(() => server.stop())
    await expectReadsChangeNothing(on(server.url), async () => {
      const made = await server.sql(`select relname as name from pg_class where relnamespace = 'public'::regnamespace
        union all select proname from pg_proc where pronamespace = 'public'::regnamespace order by 1`)
      return [made, made.length === 0 ? [] : await server.sql('select key, token from holdfast_lease')]
    })
  })

  it('on MySQL', async () => {
    const server = await MysqlServer.start()
    stops.push(() => server.stop())
    const pool = server.pool({ database: 'test' })
    stops.push(() => pool.end())
    await expectReadsChangeNothing(on(`mysql://root@127.0.0.1:${server.port}/test`), async () => {
      const [made] = await pool.query(`select table_schema, table_name from information_schema.tables
        union all select routine_schema, routine_name from information_schema.routines order by 1, 2`)
      const [tables] = await pool.query("show tables like 'holdfast%'")
      const rows = (tables as []).length === 0 ? [] : await pool.query('select lease_key, token from holdfast_lease')
      return [made, rows[0]]
    })
  })

  it('on NATS', async () => {
    const server = await NatsServer.start()
    stops.push(() => server.stop())
    await expectReadsChangeNothing(on(`nats://127.0.0.1:${server.port}`), async () => {
      const answer = await fetch(`http://127.0.0.1:${server.httpPort}/jsz`)
      const { streams, messages } = (await answer.json()) as { streams: number; messages: number }
      return { streams, messages }
    })
  })

  it('on Redis', async () => {
    const server = await RedisServer.start()
    stops.push(() => server.stop())
    await expectReadsChangeNothing(on(`redis://127.0.0.1:${server.port}`), async () =>
      (await redis(server.port, 'keys', '*')).split('\n').sort(),
    )
  })

  it('on etcd', async () => {
    const server = await EtcdServer.start()
    stops.push(() => server.stop())
    await expectReadsChangeNothing(on(`etcd://127.0.0.1:${server.port}`), () =>
      etcdctl(server.url, 'get', '--prefix', '', '--keys-only'),
    )
  })
})
