// @module-tag servers
// @module-tag soak/faults
// Three ways to keep a cache consistent with Postgres: following its changes, write-behind, and `owners`. Each test
// runs real processes, and adds, freezes or kills some of them.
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
/** As in process.ts. */
const PARTITION_COUNT = 64
vi.setConfig({ testTimeout: ROUNDS * 300_000 })
const createFixture = useServers()

type Process = RemoteProcess<Program>

function startProcess(fixture: CacheFixture): Process {
  const remote = new RemoteProcess<Program>(PROGRAM, fixture.programArguments)
  onTestFinished(() => remote.kill())
  return remote
}

/** Starts processes in the given role, and adds them to `running` until it has `size` of them. */
async function scaleUp(
  fixture: CacheFixture,
  running: Process[],
  size: number,
  role: 'follow' | 'ownPartitions',
): Promise<void> {
  const added = range(size - running.length).map(() => startProcess(fixture))
  await Promise.all(added.map((remote) => remote.call(role)))
  running.push(...added)
}

it('an UPDATE in psql or by a killed writer reaches all followers while they join, freeze and die', async () => {
  const fixture = await createFixture()
  const running: Process[] = []
  let value = 0
  const waitUntilAllReadValue = (processes = running) =>
    Promise.all(
      processes.map((remote) =>
        waitUntil(`the value ${value}`, async () => (await remote.call('get', 1)) === value, WAIT_MS),
      ),
    )
  /** The first wait puts the old value in the cache. */
  const updateAndWaitUntilRead = async (processes = running) => {
    await waitUntilAllReadValue(processes)
    await promisify(execFile)(programPath('psql'), [fixture.url, '-c', `UPDATE items SET n = ${++value}`])
    await waitUntilAllReadValue(processes)
  }

  await scaleUp(fixture, running, 1, 'follow') // the first process is the one that reads the log
  for (const _ of range(ROUNDS)) {
    await scaleUp(fixture, running, 3, 'follow')
    await updateAndWaitUntilRead()

    // Of five processes, the first freezes during an update, and then resumes.
    await scaleUp(fixture, running, 5, 'follow')
    await running[0]?.whileFrozen(() => updateAndWaitUntilRead(running.slice(1)))
    await updateAndWaitUntilRead()

    // A writer dies between its commit and its invalidation.
    await expect(running.shift()?.call('commitAndDie', 1, ++value)).rejects.toThrow('has ended')
    await waitUntilAllReadValue()

    // One process is killed and one closes its cache, which leaves two.
    running.shift()?.kill()
    await running.shift()?.call('close')
    await updateAndWaitUntilRead()
  }
})

it('write-behind saves every write once and in order, although saving processes are killed in mid-batch', async () => {
  const fixture = await createFixture()
  // The writer saves only once an hour, so its writes stay in the journal for the other processes.
  const writer = startProcess(fixture)
  await writer.call('writeBehind', 3_600_000, 0)

  // The values count up from 0, and the last one of each round goes to id 9.
  let writeCount = 0
  for (const round of range(2 * ROUNDS)) {
    const entries = range(150).map((i): [number, number] => [i % 10, writeCount++])
    await writer.call('set', entries)

    // A batch has 50 rows, so each saver commits one batch, and dies during its second.
    const saver = startProcess(fixture)
    const saving = saver.call('writeBehind', 10, 60 + round).then(() => saver.call('untilKilled'))
    await expect(saving).rejects.toThrow('has ended')
    expect(await fixture.count('saved')).toBe(50 * (round + 1))
    expect(await writer.call('get', 9)).toBe(writeCount - 1)
  }

  // Two healthy savers work off the rest.
  await Promise.all(range(2).map(() => startProcess(fixture).call('writeBehind', 10, 0)))
  await waitUntil('the journal is empty', async () => (await fixture.count('holdfast_journal')) === 0, WAIT_MS)

  const { rows: savedRows } = await fixture.pool.query('select n from saved order by place')
  expect(savedRows.map(({ n }) => n)).toEqual(range(writeCount))
  expect(await fixture.load(9)).toBe(writeCount - 1)
})

it('owners read no stale value and lose no increment while processes join, freeze, die and leave', async () => {
  const fixture = await createFixture()
  const running: Process[] = []
  /** For each id, the highest value that an increment has returned. */
  const confirmedValues = range(12).map(() => 0)
  const expectFreshReads = (remote: Process) =>
    Promise.all(
      confirmedValues.map(async (confirmed, id) =>
        expect(await remote.call('get', id)).toBeGreaterThanOrEqual(confirmed),
      ),
    )

  /**
   * Every process reads and tries to increment every key, until each key has risen by at least two, each process has a
   * partition, and all partitions are owned.
   */
  async function runTraffic(processes = running): Promise<void> {
    const valuesBefore = [...confirmedValues]
    const tryIncrement = async (remote: Process, id: number) => {
      const value = await remote.call('increment', id).catch(() => 0) // only the key's owner succeeds
      confirmedValues[id] = Math.max(value, confirmedValues[id] ?? 0)
    }

    const runRoundAndCheckProgress = async () => {
      await Promise.all(
        processes.flatMap((remote) => [
          expectFreshReads(remote),
          ...confirmedValues.map((_, id) => tryIncrement(remote, id)),
        ]),
      )
      await Promise.all(processes.map(expectFreshReads))

      const ownedCounts = await Promise.all(processes.map((remote) => remote.call('countOwnedPartitions')))
      const isDistributed =
        ownedCounts.every(Boolean) && ownedCounts.reduce((sum, count) => sum + count) === PARTITION_COUNT
      return isDistributed && confirmedValues.every((value, id) => value > (valuesBefore[id] ?? 0) + 1)
    }
    await waitUntil('all keys are written', runRoundAndCheckProgress, WAIT_MS)
  }

  for (const _ of range(ROUNDS)) {
    for (const size of [3, 5]) {
      await scaleUp(fixture, running, size, 'ownPartitions')
      await runTraffic()
    }

    // The others take over the partitions of a frozen process, and write its keys. Its next reads are sent while it is
    // still frozen, so that they run as soon as it resumes.
    const [frozen, ...others] = running as [Process, ...Process[]]
    let readsAfterFreeze: Promise<unknown> | undefined
    await frozen.whileFrozen(async () => {
      await runTraffic(others)
      readsAfterFreeze = expectFreshReads(frozen)
    })
    await readsAfterFreeze

    // One process is killed, and two leave gracefully while the remaining two serve traffic.
    running.pop()?.kill()
    const leaving = running.splice(2).map((remote) => remote.call('leave').then(() => remote.kill()))
    await Promise.all([...leaving, runTraffic()])
  }

  // Each key was written with 1, 2, 3 and so on, without a gap or a repeat, at least up to its confirmed value.
  for (const [id, confirmed] of confirmedValues.entries()) {
    const { rows } = await fixture.pool.query('select n from saved where id = $1 order by place', [id])
    expect(rows.map((row) => row.n - 1)).toEqual(range(Math.max(confirmed, rows.length)))
  }

  // The reads would also be fresh if nothing were cached, so check that the owners do serve copies.
  const readAndCountMemoryHits = (remote: Process) =>
    expectFreshReads(remote).then(async () => (await remote.call('stats')).memoryHits)
  const hasMemoryHits = async () => (await Promise.all(running.map(readAndCountMemoryHits))).some(Boolean)
  await waitUntil('an answer from memory', hasMemoryHits, WAIT_MS)
})
