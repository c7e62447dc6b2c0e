// `findProblems`, in virtual time.
import { expect, it } from 'vitest'
import { ClosedError, createLeases } from '../../src/index.js'
import { memoryStore } from '../../src/stores/memory/index.js'
import { connectionAdvice, statementError } from '../../src/stores/shared/sql/failure.js'
import { findProblems } from '../../src/ui/index.js'
import { MINUTE, ObservedCluster, SECOND } from '../tasks/health/observed-cluster.js'

const QUIET = { onEvent() {} }

it('findProblems returns the most urgent problem first, with the prefix in its command and not in its key', async () => {
  const world = new ObservedCluster()
  const start = (prefix = 'app/') => world.start({ ...QUIET, prefix }).leases
  start().schedule('report', '1 * * * *', () => Promise.reject(new Error('broken')))
  await world.advanceUntilSettled(Promise.all([start().acquire('stuck'), start().acquire('long')]))
  void start().acquire('stuck', { waitMs: Number.POSITIVE_INFINITY })
  await world.advanceTo(6 * MINUTE)
  expect(await world.advanceUntilSettled(findProblems(start()))).toStrictEqual([
    { name: 'Key stuck', key: 'stuck', detail: expect.stringContaining('1 caller waiting') },
    {
      name: 'Run failed',
      key: 'report',
      detail: expect.stringContaining('Error: broken'),
      command: 'holdfast run-now app/report --scheduled-for 2026-01-01T00:01:00.000Z',
    },
  ])
  expect(await world.advanceUntilSettled(findProblems(start('other/')))).toEqual([])
  // The key `long` is not watched for a caller.
  expect(world.time.nowMs).toBeLessThan(6 * MINUTE + SECOND)
})

it.each(['error', 'hang'] as const)(
  'findProblems returns "Store down" within 15 s after a store\'s %s',
  async (fault) => {
    const world = new ObservedCluster()
    const { leases, network } = world.start(QUIET)
    if (fault === 'hang') network.hang()
    else network.always('any', { dropBefore: 'error' })
    expect(await world.advanceUntilSettled(findProblems(leases))).toEqual([
      { name: 'Store down', key: '', detail: expect.any(String) },
    ])
    expect(world.time.nowMs).toBeLessThan(15 * SECOND)
  },
)

it.each(['an inspection', 'a listing'])(
  '"Store down" gives the cause, without saying that %s was not sent',
  async (label) => {
    const fail = (): never => {
      throw statementError('MySQL', label, new Error('refused'), {
        is: 'not sent',
        advice: connectionAdvice(''),
        permanent: false,
      })
    }
    const leases = createLeases({ ...QUIET, store: { ...memoryStore(), list: fail, inspect: fail } })
    expect(await findProblems(leases)).toMatchObject([
      { name: 'Store down', detail: `${connectionAdvice('')} (refused)` },
    ])
    await leases.close()
  },
)

it('findProblems rejects an object that is no client, and a client that is closed before or during the call', async () => {
  await expect(findProblems({} as never)).rejects.toMatchObject({ code: 'INVALID_ARGUMENT', option: 'leases' })
  const world = new ObservedCluster()
  const [before, during] = [world.start(QUIET), world.start(QUIET)]
  during.network.hang()
  const found = findProblems(during.leases).catch((error: unknown) => error)
  await world.advanceUntilSettled(Promise.all([before.leases.close(), during.leases.close()]))
  expect(await world.advanceUntilSettled(found)).toBeInstanceOf(ClosedError)
  await expect(world.advanceUntilSettled(findProblems(before.leases))).rejects.toBeInstanceOf(ClosedError)
})
