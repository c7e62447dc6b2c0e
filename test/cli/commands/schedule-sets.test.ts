// @module-tag isolated
// What the CLI prints for a schedule set. The workers and the CLI run in virtual time, and the set is called "sync".
import { Command } from 'commander'
import { expect, it, vi } from 'vitest'
import { addActions } from '../../../src/cli/commands/actions.js'
import { addCheck } from '../../../src/cli/commands/check.js'
import { addLs } from '../../../src/cli/commands/ls.js'
import { addShow } from '../../../src/cli/commands/show.js'
import { connectAs } from '../../../src/cli/connect.js'
import { EXIT } from '../../../src/cli/exit.js'
import { StoreError, systemClock } from '../../../src/index.js'
import { type FaultyStoreOptions, faultyStore } from '../../../src/testing/index.js'
import { MINUTE, SECOND } from '../../tasks/health/observed-cluster.js'
import { HOURLY_AT_10, TenantCluster } from '../../tasks/schedule/each/tenant-cluster.js'

// The CLI gets the simulated store instead of opening a URL.
vi.mock('../../../src/cli/connect.js', async (original) => ({ ...(await original<object>()), connectAs: vi.fn() }))

/** Runs a command on the cluster's store and clock, and returns its stdout. */
async function runCli(cluster: TenantCluster, commandLine: string, options: FaultyStoreOptions = {}): Promise<string> {
  const store = { ...faultyStore(cluster.store, { clock: cluster.clock, ...options }), close: async () => {} }
  vi.mocked(connectAs).mockResolvedValue({ store, shown: 'memory' } as never)
  const program = new Command()
  for (const addCommand of [addActions, addCheck, addLs, addShow]) addCommand(program)

  const realClock = { ...systemClock }
  Object.assign(systemClock, cluster.clock)
  const nowSpy = vi.spyOn(Date, 'now').mockImplementation(() => cluster.clock.wallMs())
  const writeSpy = vi.spyOn(process.stdout, 'write').mockReturnValue(true)

  try {
    await cluster.advanceUntilSettled(program.parseAsync(commandLine.split(' '), { from: 'user' }))
    return writeSpy.mock.calls.map(([text]) => text).join('')
  } finally {
    Object.assign(systemClock, realClock)
    for (const spy of [nowSpy, writeSpy]) spy.mockRestore()
    process.exitCode = undefined
  }
}

it('show counts the entries of a healthy set, and later lists the problems of its list and its entries', async () => {
  const cluster = new TenantCluster()
  cluster.upsertEntries(HOURLY_AT_10, 1, 2)
  cluster.shouldFail = ({ id }) => id === 2
  cluster.startWorker()
  await cluster.advance(MINUTE)

  expect(await runCli(cluster, 'show sync')).toBe('key          sync\nentries      2\n')
  await expect(runCli(cluster, 'show syn')).rejects.toThrow('no record of the key')

  // Entry 3 has an invalid pattern, and entry 2 fails its run at 00:10.
  cluster.upsertEntries('at noon', 3)
  await cluster.advanceTo(11 * MINUTE)
  expect(await runCli(cluster, 'show sync')).toMatch(
    /\nList broken +sync +1 entry does not run: "3".*\nRun failed +sync:2 .*\n +holdfast run-now sync:2 .*\n\nList broken: /,
  )
  expect(JSON.parse(await runCli(cluster, 'show sync --json'))).toMatchObject({
    key: 'sync',
    entries: 2,
    problems: [{ name: 'List broken', key: 'sync' }, { key: 'sync:2' }],
  })
})

it('check, ls and show report a set without a valid entry, and do not list its health record as a lock', async () => {
  const cluster = new TenantCluster()
  cluster.upsertEntries('at noon', 1)
  cluster.startWorker()
  await cluster.advance(SECOND)

  for (const commandLine of ['check', 'check --prefix sync:', 'ls', 'ls --all', 'show sync']) {
    const printed = await runCli(cluster, commandLine)
    expect(printed).toMatch(/^List broken +sync +1 entry does not run: "1"/m)
    expect(printed).not.toMatch(/#health|check the store URL/)
  }
})

it('show prints a schedule and the problem of a set with the same name, even if listing is denied', async () => {
  const cluster = new TenantCluster()
  cluster.upsertEntries('at noon', 1)
  cluster.startWorker().leases.schedule('sync', HOURLY_AT_10, () => {})
  await cluster.advance(SECOND)

  const permissionError = new StoreError('NOPERM', { outcome: 'none', permanent: true })
  const faults: FaultyStoreOptions['faults'] = ({ operation }) =>
    operation === 'list' ? { fail: permissionError } : undefined

  expect(await runCli(cluster, 'show sync', { faults })).toMatch(/^schedule +10 \* .*^List broken +sync /ms)
})

it('show and ls say that a scheduled or a manual run waits for a permit, until no permit is in use', async () => {
  const cluster = new TenantCluster()
  // "long" takes the only permit at 00:09 for half an hour. At 00:10, "due" is scheduled and "asked" is requested.
  cluster.upsertEntries('9 * * * *', 'long')
  cluster.upsertEntries(HOURLY_AT_10, 'due')
  cluster.upsertEntries('@daily', 'asked')
  cluster.runMs = 30 * MINUTE
  const worker = cluster.startWorker({ limit: 1 })
  await cluster.advanceTo(10 * MINUTE)
  await cluster.operate('runNow', 'sync:asked')
  await cluster.advanceTo(13 * MINUTE)

  const scheduledRunWaits = /00:10:00Z \(waiting for a concurrency slot\)$/m
  const requestedRunWaits = /a requested run has waited \d+ min for a concurrency slot$/m
  expect(await runCli(cluster, 'show sync:due')).toMatch(scheduledRunWaits)
  expect(await runCli(cluster, 'show sync:asked')).toMatch(requestedRunWaits)
  for (const commandLine of ['ls', 'ls --prefix sync:'])
    for (const pattern of [scheduledRunWaits, requestedRunWaits])
      expect(await runCli(cluster, commandLine)).toMatch(pattern)
  expect(await runCli(cluster, 'show sync:long')).not.toContain('concurrency slot')

  cluster.crash(worker)
  await cluster.advance(MINUTE)
  expect(await runCli(cluster, 'show sync:due')).toMatch(/00:10:00Z \(overdue\)$/m)
})

it.each(['pause', 'resume', 'run-now', 'forget'])(
  '%s with the name of a schedule set says how to name one of its schedules',
  async (action) => {
    const cluster = new TenantCluster()
    cluster.upsertEntries(HOURLY_AT_10, 1)
    cluster.startWorker()
    await cluster.advance(MINUTE)

    await expect(runCli(cluster, `${action} sync`)).rejects.toMatchObject({
      exitCode: EXIT.nothing,
      message: expect.stringMatching(/schedule set.* NAME:ID/),
    })
  },
)
