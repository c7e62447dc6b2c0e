import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { expect, it, onTestFinished, vi } from 'vitest'
import { bundleProgram } from '../../bundle-program.js'
import { SOAK } from '../../runner/soak.js'
import { programPath } from '../../servers/programs.js'
import { waitUntil } from '../../servers/waiting.js'
import { range } from '../helpers.js'
import { RemoteProcess } from '../remote.js'
import { type CacheFixture, useServers } from './fixture.js'
import type { Program } from './process.js'

const PROGRAM = await bundleProgram(new URL('process.ts', import.meta.url))
const ROUNDS = SOAK ? 10 : 1
const WAIT_MS = 120_000
vi.setConfig({ testTimeout: ROUNDS * 300_000 })
const newWorld = useServers()

type Process = RemoteProcess<Program>

function start(world: CacheFixture): Process {
  const remote = new RemoteProcess<Program>(PROGRAM, world.programArguments)
  onTestFinished(() => remote.kill())
  return remote
}

async function grow(world: CacheFixture, running: Process[], size: number, role: 'follow' | 'own'): Promise<void> {
  const added = range(size - running.length).map(() => start(world))
  await Promise.all(added.map((one) => one.call(role)))
  running.push(...added)
}

it('an UPDATE in psql reaches three processes, then five, then two, also when a writer dies after its commit', async () => {
  const world = await newWorld()
  const running: Process[] = []
  let n = 0
  const allRead = (processes = running) =>
    Promise.all(
      processes.map((one) => waitUntil(`the value ${n}`, async () => (await one.call('get', 1)) === n, WAIT_MS)),
    )
  const update = async (processes = running) => {
    await allRead(processes)
    await promisify(execFile)(programPath('psql'), [world.url, '-c', `UPDATE items SET n = ${++n}`])
    await allRead(processes)
  }
  await grow(world, running, 1, 'follow') // the first process is the one that reads the log
  for (const _ of range(ROUNDS)) {
    await grow(world, running, 3, 'follow')
    await update()
    await grow(world, running, 5, 'follow')
    await running[0]?.whileFrozen(() => update(running.slice(1)))
    await update()
    await expect(running.shift()?.call('commitAndDie', 1, ++n)).rejects.toThrow('has ended')
    await allRead()
    running.shift()?.kill()
    await running.shift()?.call('close')
    await update()
  }
})

it('saving processes that are killed in mid-batch lose nothing, save nothing twice, and keep the order', async () => {
  const world = await newWorld()
  const writer = start(world)
  await writer.call('writeBehind', 3_600_000, 0)
  let total = 0
  for (const round of range(2 * ROUNDS)) {
    await writer.call(
      'set',
      range(150).map((i): [number, number] => [i % 10, total++]),
    )
    const saver = start(world)
    const saving = saver.call('writeBehind', 10, 60 + round).then(() => saver.call('untilKilled'))
    await expect(saving).rejects.toThrow('has ended')
    expect([await world.count('saved'), await writer.call('get', 9)]).toEqual([50 * (round + 1), total - 1])
  }
  await Promise.all(range(2).map(() => start(world).call('writeBehind', 10, 0)))
  await waitUntil('the journal is empty', async () => (await world.count('holdfast_journal')) === 0, WAIT_MS)
  expect((await world.pool.query('select n from saved order by place')).rows.map(({ n }) => n)).toEqual(range(total))
  expect(await world.load(9)).toBe(total - 1)
})

it('three owners, then five, then two, one frozen and one killed, read no old value and overwrite no row', async () => {
  const world = await newWorld()
  const running: Process[] = []
  const confirmed = range(12).map(() => 0)
  const read = (one: Process) =>
    Promise.all(confirmed.map(async (n, id) => expect(await one.call('get', id)).toBeGreaterThanOrEqual(n)))
  /** Every process tries to write every key, until all keys have been written and all processes have partitions. */
  async function traffic(processes = running): Promise<void> {
    const before = [...confirmed]
    const write = async (one: Process, id: number) => {
      const n = await one.call('increment', id).catch(() => 0)
      confirmed[id] = Math.max(n, confirmed[id] ?? 0)
    }
    const isDone = async () => {
      await Promise.all(processes.flatMap((one) => [read(one), ...confirmed.map((_, id) => write(one, id))]))
      await Promise.all(processes.map(read))
      const owned = await Promise.all(processes.map((one) => one.call('owned')))
      const isShared = owned.every(Boolean) && owned.reduce((a, b) => a + b) === 64
      return isShared && confirmed.every((n, id) => n > (before[id] ?? 0) + 1)
    }
    await waitUntil('all keys are written', isDone, WAIT_MS)
  }

  for (const _ of range(ROUNDS)) {
    for (const size of [3, 5]) await grow(world, running, size, 'own').then(() => traffic())
    const [frozen, ...others] = running as [Process, ...Process[]]
    let firstReads: Promise<unknown> | undefined
    await frozen.whileFrozen(async () => {
      await traffic(others)
      firstReads = read(frozen)
    })
    await firstReads
    running.pop()?.kill()
    await Promise.all([...running.splice(2).map((one) => one.call('leave').then(() => one.kill())), traffic()])
  }
  for (const [id, n] of confirmed.entries()) {
    const { rows } = await world.pool.query('select n from saved where id = $1 order by place', [id])
    expect(rows.map((row) => row.n - 1)).toEqual(range(Math.max(n, rows.length)))
  }
  const hitsOf = (one: Process) => read(one).then(async () => (await one.call('stats')).memoryHits)
  await waitUntil('an answer from memory', async () => (await Promise.all(running.map(hitsOf))).some(Boolean), WAIT_MS)
})
