// Commands that read change nothing, on any store: `holdfast ls` on the wrong database must not leave tables there.
import { existsSync, readdirSync, statSync, writeFileSync } from 'node:fs'
import { afterEach, describe, expect, it } from 'vitest'
import { EtcdServer, etcdctl } from '../../servers/etcd.js'
import { KubernetesServer } from '../../servers/kubernetes.js'
import { MysqlServer } from '../../servers/mysql.js'
import { NatsServer } from '../../servers/nats.js'
import { PostgresServer } from '../../servers/postgres.js'
import { RedisServer, cli as redis } from '../../servers/redis.js'
import { mount } from '../../stores/kubernetes/harness.js'
import { type Place, place, waitUntil } from '../harness.js'

const stops: (() => unknown)[] = []
afterEach(async () => {
  for (const stop of stops.splice(0).reverse()) await stop()
})

/** Runs all commands that read on an empty store and on one with a lease. `contents`: everything in the store. */
async function readAll(at: Place, contents: () => Promise<unknown>): Promise<void> {
  const before = await contents()
  expect(await at.holdfast('ls')).toMatchObject({ code: 0, stderr: 'holdfast: no leases are held\n' })
  expect(JSON.parse((await at.holdfast('ls', '--all', '--json')).stdout)).toEqual([])
  expect((await at.holdfast('show', 'k')).code).toBe(1)
  expect((await at.holdfast('revoke', 'k')).code).toBe(1)
  expect(await at.holdfast('doctor')).toMatchObject({ code: 0, stderr: '' })
  const watch = at.start('watch', 'k')
  await waitUntil('it watches', () => watch.stdout().includes('unknown'))
  expect(await contents()).toEqual(before)

  expect((await at.holdfast('run', 'k', '--', 'true')).code).toBe(0)
  await waitUntil('the lease is seen', () => watch.stdout().split('\n').length > 2)
  watch.kill('SIGINT')
  expect((await watch.ended).code).toBe(0)
  const used = await contents()
  expect(used).not.toEqual(before)
  for (const command of [['ls', '--all'], ['show', 'k'], ['doctor']]) {
    expect(await at.holdfast(...command)).toMatchObject({ code: 0, stderr: '' })
  }
  expect(await contents()).toEqual(used)
}

function on(url: string): Place {
  const at = place()
  at.env.HOLDFAST_STORE = url
  return at
}

describe('ls, show, watch, doctor, and revoke of an unknown key, change nothing', () => {
  it('on SQLite, where the file is missing', async () => {
    const at = place()
    await readAll(at, async () => readdirSync(at.folder))
  })

  it('on SQLite, where the file is empty', async () => {
    const at = place()
    writeFileSync(at.file('leases.db'), '')
    await readAll(at, async () => [readdirSync(at.folder), statSync(at.file('leases.db')).size])
  })

  it('in the home directory, where the default store would be', async () => {
    const at = on('')
    expect((await at.holdfast('ls')).code).toBe(0)
    expect((await at.holdfast('doctor')).code).toBe(0)
    expect(existsSync(at.file('.local'))).toBe(false)
  })

  it('on Postgres', async () => {
    const server = await PostgresServer.start({ settings: ['fsync = on'] })
    stops.push(() => server.stop())
    await readAll(on(server.url), async () => {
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
    await readAll(on(`mysql://root@127.0.0.1:${server.port}/test`), async () => {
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
    await readAll(on(`nats://127.0.0.1:${server.port}`), async () => {
      const answer = await fetch(`http://127.0.0.1:${server.httpPort}/jsz`)
      const { streams, messages } = (await answer.json()) as { streams: number; messages: number }
      return { streams, messages }
    })
  })

  it('on Redis', async () => {
    const server = await RedisServer.start()
    stops.push(() => server.stop())
    await readAll(on(`redis://127.0.0.1:${server.port}`), async () =>
      (await redis(server.port, 'keys', '*')).split('\n').sort(),
    )
  })

  it('on etcd', async () => {
    const server = await EtcdServer.start()
    stops.push(() => server.stop())
    await readAll(on(`etcd://127.0.0.1:${server.port}`), () =>
      etcdctl(server.url, 'get', '--prefix', '', '--keys-only'),
    )
  })

  it('on Kubernetes', async () => {
    const server = await KubernetesServer.start()
    stops.push(() => server.stop())
    const jobs = await server.namespace('jobs')
    const pod = mount(server, jobs)
    stops.push(() => pod.remove())
    const at = on('kubernetes:jobs')
    Object.assign(at.env, {
      KUBERNETES_SERVICE_HOST: '127.0.0.1',
      KUBERNETES_SERVICE_PORT: String(server.port),
      HOLDFAST_KUBERNETES_MOUNT: pod.folder,
    })
    await readAll(at, () => jobs.leases())
  })
})
