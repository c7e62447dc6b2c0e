// What the CLI prints for a schedule set. The processes and the CLI run in virtual time.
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

// The command gets the simulated store instead of opening a URL.
vi.mock('../../../src/cli/connect.js', async (original) => ({ ...(await original<object>()), connectAs: vi.fn() }))

async function holdfast(world: TenantCluster, line: string, options: FaultyStoreOptions = {}): Promise<string> {
  const store = { ...faultyStore(world.store, { clock: world.clock, ...options }), close: async () => {} }
  vi.mocked(connectAs).mockResolvedValue({ store, shown: 'memory' } as never)
  const program = new Command()
  for (const add of [addActions, addCheck, addLs, addShow]) add(program)
  const realClock = { ...systemClock }
  Object.assign(systemClock, world.clock)
  const now = vi.spyOn(Date, 'now').mockImplementation(() => world.clock.wallMs())
  const write = vi.spyOn(process.stdout, 'write').mockReturnValue(true)
  try {
    await world.advanceUntilSettled(program.parseAsync(line.split(' '), { from: 'user' }))
    return write.mock.calls.map(([text]) => text).join('')
  } finally {
    Object.assign(systemClock, realClock)
    for (const spy of [now, write]) spy.mockRestore()
    process.exitCode = undefined
  }
}

it("show finds a healthy set by its entries, and lists their problems and the list's", async () => {
  const world = new TenantCluster()
  world.upsertEntries(HOURLY_AT_10, 1, 2)
  world.shouldFail = ({ id }) => id === 2
  world.startWorker()
  await world.advance(MINUTE)
  expect(await holdfast(world, 'show sync')).toBe('key          sync\nentries      2\n')
  await expect(holdfast(world, 'show syn')).rejects.toThrow('no record of the key')

  world.upsertEntries('at noon', 3)
  await world.advanceTo(11 * MINUTE)
  expect(await holdfast(world, 'show sync')).toMatch(
    /\nList broken +sync +1 entry does not run: "3".*\nRun failed +sync:2 .*\n +holdfast run-now sync:2 .*\n\nList broken: /,
  )
  expect(JSON.parse(await holdfast(world, 'show sync --json'))).toMatchObject({
    key: 'sync',
    entries: 2,
    problems: [{ name: 'List broken', key: 'sync' }, { key: 'sync:2' }],
  })
})

it('a set without any valid row is a problem in check, ls and show, and its record is no lock', async () => {
  const world = new TenantCluster()
  world.upsertEntries('at noon', 1)
  world.startWorker()
  await world.advance(SECOND)
  for (const line of ['check', 'check --prefix sync:', 'ls', 'ls --all', 'show sync']) {
    const printed = await holdfast(world, line)
    expect(printed).toMatch(/^List broken +sync +1 entry does not run: "1"/m)
    expect(printed).not.toMatch(/#health|check the store URL/)
  }
})

it('show prints both a schedule and the problem of a set with its name, even if the login may not list', async () => {
  const world = new TenantCluster()
  world.upsertEntries('at noon', 1)
  world.startWorker().leases.schedule('sync', HOURLY_AT_10, () => {})
  await world.advance(SECOND)
  const fail = new StoreError('NOPERM', { outcome: 'none', permanent: true })
  const faults: FaultyStoreOptions['faults'] = ({ operation }) => (operation === 'list' ? { fail } : undefined)
  expect(await holdfast(world, 'show sync', { faults })).toMatch(/^schedule +10 \* .*^List broken +sync /ms)
})

it('show and ls say that a scheduled or a manual run waits for a permit, until no permit is in use', async () => {
  const world = new TenantCluster()
  world.upsertEntries('9 * * * *', 'long')
  world.upsertEntries(HOURLY_AT_10, 'due')
  world.upsertEntries('@daily', 'asked')
  world.runMs = 30 * MINUTE
  const worker = world.startWorker({ limit: 1 })
  await world.advanceTo(10 * MINUTE)
  await world.operate('runNow', 'sync:asked')
  await world.advanceTo(13 * MINUTE)
  const [due, asked] = [
    /00:10:00Z \(waiting for a concurrency slot\)$/m,
    /a requested run has waited \d+ min for a concurrency slot$/m,
  ]
  expect(await holdfast(world, 'show sync:due')).toMatch(due)
  expect(await holdfast(world, 'show sync:asked')).toMatch(asked)
  for (const line of ['ls', 'ls --prefix sync:'])
    for (const text of [due, asked]) expect(await holdfast(world, line)).toMatch(text)
  expect(await holdfast(world, 'show sync:long')).not.toContain('concurrency slot')

  world.crash(worker)
  await world.advance(MINUTE)
  expect(await holdfast(world, 'show sync:due')).toMatch(/00:10:00Z \(overdue\)$/m)
})

it.each(['pause', 'resume', 'run-now', 'forget'])(
  '%s with the name of a schedule set says how to name one of its schedules',
  async (action) => {
    const world = new TenantCluster()
    world.upsertEntries(HOURLY_AT_10, 1)
    world.startWorker()
    await world.advance(MINUTE)

    await expect(holdfast(world, `${action} sync`)).rejects.toMatchObject({
      exitCode: EXIT.nothing,
      message: expect.stringMatching(/schedule set.* NAME:ID/),
    })
  },
)
