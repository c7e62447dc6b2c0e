// @module-tag unit
// `findProblems` gives a program the problems that the web UI shows. These tests run in virtual time.
import { expect, it } from 'vitest'
import { ClosedError, createLeases } from '../../src/index.js'
import { memoryStore } from '../../src/stores/memory/index.js'
import { connectionAdvice, statementError } from '../../src/stores/shared/sql/failure.js'
import { findProblems } from '../../src/ui/index.js'
import { MINUTE, ObservedCluster, SECOND } from '../tasks/health/observed-cluster.js'

it('findProblems returns the most urgent problem first, with the prefix in commands but not in keys', async () => {
  const cluster = new ObservedCluster()
  const startClient = (prefix = 'app/') => cluster.start({ prefix }).leases
  startClient().schedule('report', '1 * * * *', () => Promise.reject(new Error('broken')))
  await cluster.advanceUntilSettled(Promise.all([startClient().acquire('stuck'), startClient().acquire('long')]))
  void startClient().acquire('stuck', { waitMs: Number.POSITIVE_INFINITY })
  await cluster.advanceTo(6 * MINUTE) // a key is stuck after 5 minutes

  expect(await cluster.advanceUntilSettled(findProblems(startClient()))).toStrictEqual([
    { name: 'Key stuck', key: 'stuck', detail: expect.stringContaining('1 process waiting') },
    {
      name: 'Run failed',
      key: 'report',
      detail: expect.stringContaining('Error: broken'),
      command: 'holdfast run-now app/report --scheduled-for 2026-01-01T00:01:00.000Z',
    },
  ])
  expect(await cluster.advanceUntilSettled(findProblems(startClient('other/')))).toEqual([])

  // The key `long` has no waiter, and `findProblems` spends no time watching for one.
  expect(cluster.time.nowMs).toBeLessThan(6 * MINUTE + SECOND)
})

it.each(['error', 'hang'] as const)(
  'findProblems returns "Store down" within 15 s if the store fails (%s)',
  async (fault) => {
    const cluster = new ObservedCluster()
    const { leases, network } = cluster.start()
    if (fault === 'hang') network.hang()
    else network.always('any', { dropBefore: 'error' })

    expect(await cluster.advanceUntilSettled(findProblems(leases))).toEqual([
      { name: 'Store down', key: '', detail: expect.any(String) },
    ])
    expect(cluster.time.nowMs).toBeLessThan(15 * SECOND)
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
    const leases = createLeases({ store: { ...memoryStore(), list: fail, inspect: fail } })

    expect(await findProblems(leases)).toMatchObject([
      { name: 'Store down', detail: `${connectionAdvice('')} (refused)` },
    ])
    await leases.close()
  },
)

it('findProblems rejects an argument that is not a client, and a client that closes before or during the call', async () => {
  await expect(findProblems({} as never)).rejects.toMatchObject({ code: 'INVALID_ARGUMENT', option: 'leases' })

  const cluster = new ObservedCluster()
  const closedBefore = cluster.start()
  const closedDuring = cluster.start()
  closedDuring.network.hang() // keeps the call pending until the client closes
  const pendingCallError = findProblems(closedDuring.leases).catch((error: unknown) => error)
  await cluster.advanceUntilSettled(Promise.all([closedBefore.leases.close(), closedDuring.leases.close()]))

  expect(await cluster.advanceUntilSettled(pendingCallError)).toBeInstanceOf(ClosedError)
  await expect(cluster.advanceUntilSettled(findProblems(closedBefore.leases))).rejects.toBeInstanceOf(ClosedError)
})
