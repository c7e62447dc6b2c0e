// The same commands with the other client for each database: node-redis, postgres.js, and the drivers of SQLite.
import { mkdirSync, symlinkSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { afterAll, describe, expect, it } from 'vitest'
import { SOAK } from '../../runner/soak.js'
import { freePort } from '../../servers/ports.js'
import { PostgresServer } from '../../servers/postgres.js'
import { RedisCluster, RedisReplication, RedisServer } from '../../servers/redis.js'
import { addNodeOption, CLI_PATH, createWorkspace, type Workspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

const ROOT = new URL('../../../', import.meta.url)
const HOST = '127.0.0.1'

/** A project with one client, and a store. */
function project(client: string, url: string, folder = 'node_modules'): Workspace {
  const at = createWorkspace()
  mkdirSync(at.file('node_modules'))
  symlinkSync(fileURLToPath(new URL(`${folder}/${client}`, ROOT)), at.file(`node_modules/${client}`))
  if (url !== '') at.env.HOLDFAST_STORE = url
  return at
}

const stops: (() => unknown)[] = []
afterAll(async () => {
  for (const stop of stops) await stop()
})

/**
 * Uses each command once; the second `run` has to wait for nothing. The demo waits for a lease to expire, so outside
 * the soak it runs only on request. With `node`, the commands that read also get processes of their own.
 */
async function useAll(at: Workspace, { node, withDemo = false }: { node?: string; withDemo?: boolean } = {}) {
  const program = node ?? process.execPath
  const holdfast = (...args: string[]) => at.spawn(program, [CLI_PATH, ...args]).exited
  const read = (...args: string[]) => (node === undefined ? runCliInProcess(at, ...args) : holdfast(...args))
  expect(await read('ls')).toMatchObject({ code: 0, stderr: 'holdfast: no leases are held\n' })
  const again = [program, CLI_PATH, 'run', 'k', '--wait', '0s', '--', 'true']
  expect(await holdfast('run', 'k', '--', ...again)).toMatchObject({
    code: 75,
    stderr: expect.stringContaining('held by'),
  })
  expect(await holdfast('run', 'k', '--wait', '0s', '--', 'true')).toMatchObject({ code: 0, stderr: '' })
  expect((await read('ls', '--all')).stdout).toMatch(/\nk +\S+ +\d+ +free +2 /)
  if (withDemo || SOAK) {
    expect(await holdfast('demo', '--store')).toMatchObject({
      code: 0,
      stderr: '',
      stdout: expect.stringContaining('rejected as stale'),
    })
  }
  const { stdout, stderr } = await read('doctor')
  expect(stderr).toBe('')
  expect(stdout).not.toMatch(/problem: (?!durability)/)
}

describe('node-redis', () => {
  it('on one server', async () => {
    const server = await RedisServer.start('--requirepass', 's3cret')
    stops.push(() => server.stop())
    await useAll(project('redis', `redis://:s3cret@${HOST}:${server.port}/3`), { withDemo: true })
    const { code, stderr } = await runCliInProcess(project('redis', `redis://${HOST}:${server.port}`), 'ls')
    expect({ code, stderr }).toEqual({ code: 69, stderr: expect.stringMatching(/the server requires a password/) })
  })

  // In the full run, silent-member.test.ts runs a command with this client through Sentinel and in a Cluster.
  it.runIf(SOAK)('through Sentinel', async () => {
    const replication = await RedisReplication.start()
    stops.push(() => replication.stop())
    const hosts = [await freePort(), ...replication.sentinelPorts].map((port) => `${HOST}:${port}`)
    await useAll(project('redis', `redis+sentinel://${hosts}/${replication.name}`))
  })

  it.runIf(SOAK)('in a Cluster', async () => {
    const cluster = await RedisCluster.start()
    stops.push(() => cluster.stop())
    await useAll(project('redis', `redis+cluster://${HOST}:${await freePort()},${HOST}:${cluster.ports[0]}`))
  })

  it('on servers that are not there, also as nodes of a quorum', async () => {
    const gone = `${HOST}:${await freePort()}`
    const urls = [`redis://${gone}`, `redis+cluster://${gone}`, `redis+sentinel://${gone}/x`]
    for (const { code, stderr } of await Promise.all(urls.map((url) => project('redis', url).holdfast('ls')))) {
      expect({ code, stderr }).toEqual({
        code: 69,
        stderr: expect.stringMatching(/^holdfast: cannot reach .*; check .*\n$/),
      })
    }
    const others = [await RedisServer.start(), await RedisServer.start()]
    stops.push(...others.map((other) => () => other.stop()))
    const nodes = [gone, ...others.map(({ port }) => `${HOST}:${port}`)].map((at) => `redis://${at}`)
    const run = await project('redis', `quorum:${nodes},nodeTimeoutMs=3000`).holdfast('run', 'k', '--', 'true')
    expect(run).toMatchObject({ code: 0, stderr: '' })
  })
})

it('postgres.js', async () => {
  const server = await PostgresServer.start()
  stops.push(() => server.stop())
  await useAll(project('postgres', server.url), { withDemo: true })
})

describe('SQLite by', () => {
  const node22 = fileURLToPath(new URL('test/clients/node_modules/node/bin/node', ROOT))

  it.each([
    ['node:sqlite', 'libsql', 'node_modules', node22],
    ['@photostructure/sqlite', 'pg', 'node_modules', process.execPath],
    ['better-sqlite3', 'better-sqlite3', 'test/clients/node_modules', process.execPath],
    ['libsql', 'libsql', 'node_modules', process.execPath],
  ])('%s', async (driver, client, folder, node) => {
    const at = project(client, '', folder)
    // The command prefers the driver of Node.
    if (driver !== 'node:sqlite' && !process.version.startsWith('v20.')) addNodeOption(at, '--no-experimental-sqlite')
    // The snapshot of `fastStartEnv` fits only this Node.
    if (node !== process.execPath) delete at.env.NODE_OPTIONS
    await useAll(at, { node })
  })
})
