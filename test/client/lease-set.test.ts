// Lists of keys: all are held together, or none is.
import { expect, it } from 'vitest'
import { createClientFixture, createGate, track } from './fixture.js'

it('a list is held sorted and without duplicates, and `await using` releases all of it', async () => {
  const { client, readHolder: holder } = createClientFixture()
  const set = await client({ prefix: 'p/' }).acquire(Object.freeze(['b', 'a', 'b']))
  {
    await using held = set
    expect([held.keys, held.grants.map(({ key }) => key), held.held]).toEqual([['a', 'b'], ['p/a', 'p/b'], true])
  }
  expect([await holder('p/a'), await holder('p/b'), set.held]).toEqual([undefined, undefined, false])
  expect(set.signal.reason).toMatchObject({ reason: 'released' })
})

it('callers that list their keys in opposite orders do not deadlock', async () => {
  const { clock, client, net } = createClientFixture()
  net.always('acquire', { delayAfterMs: 10 })
  const both = track(Promise.all([client().hold(['a', 'b'], () => 1), client().hold(['b', 'a'], () => 2)]))
  await clock.advance(100)
  expect(both.value()).toEqual([1, 2])
})

it('waitMs covers all keys together; the error names the taken key, and the others are released', async () => {
  const { clock, client, readHolder: holder } = createClientFixture()
  const a = await client().acquire('a')
  await client().acquire('b')
  const wait = track(client().acquire(['a', 'b'], { waitMs: 1_000 }))
  await clock.advance(600)
  await a.release()
  await clock.advance(400)
  expect(wait.error()).toMatchObject({ code: 'LEASE_HELD', key: 'b', holder: 'process-2', waitedMs: 1_000 })
  expect(await holder('a')).toBeUndefined()
})

it('minHoldMs keeps the keys of a list taken only if all of them were acquired', async () => {
  const { client, readHolder: holder } = createClientFixture()
  await client().acquire('b')
  const leases = client({ minHoldMs: 60_000 })
  expect(await leases.tryHold(['b', 'a'], () => 1)).toEqual({ held: false, by: 'process-1', remainingMs: 30_000 })
  expect(await leases.tryAcquire(['b', 'a'])).toBeNull()
  expect(await leases.tryHold(['c', 'a'], () => 1)).toEqual({ held: true, value: 1 })
  expect([await holder('a'), await holder('c')]).toEqual(['process-2', 'process-2'])
})

it.each(['ABORTED', 'CLOSED', 'LEASE_LOST'])(
  'a wait for the last key that ends with %s releases the others',
  async (code) => {
    const { clock, client, readHolder: holder } = createClientFixture()
    await client().acquire('c')
    const leases = client()
    const controller = new AbortController()
    const wait = track(leases.acquire(['a', 'b', 'c'], { waitMs: 60_000, signal: controller.signal }))
    await clock.advance(1)
    if (code === 'ABORTED') controller.abort({ code })
    else if (code === 'CLOSED') await leases.close()
    else await leases.revoke('b', { force: true })
    await clock.advance(15_000)
    expect(wait.error()).toMatchObject({ code })
    expect([await holder('a'), await holder('b')]).toEqual([undefined, undefined])
  },
)

it('a list is not granted if its first lease expired while the process was frozen at the last grant', async () => {
  const { clock, client, readHolder: holder, net } = createClientFixture()
  net.next('acquire', { delayAfterMs: 1_000 })
  const leases = client({ onEvent: (event) => event.type === 'acquired' && event.key === 'b' && clock.block(26_500) })
  await expect(clock.advanceUntil(leases.acquire(['a', 'b']))).rejects.toMatchObject({ code: 'LEASE_LOST', key: 'a' })
  expect(await holder('b')).toBeUndefined()
})

it("losing one key aborts the signal, keeps the others until the work ends, and reports the work's outcome", async () => {
  const { clock, client, readHolder: holder } = createClientFixture()
  const finish = createGate()
  const held = track(
    client().hold(['a', 'b'], async (set) => {
      await finish.promise
      expect(() => set.assertHeld()).toThrow('"b"')
      return [set.held, set.signal.aborted]
    }),
  )
  await clock.advance(1)
  await client().revoke('b', { force: true })
  await clock.advance(60_000)
  expect(await holder('a')).toBe('process-1')
  finish.open()
  await clock.settle()
  expect(held.error()).toMatchObject({ code: 'LEASE_LOST', key: 'b', outcome: { value: [false, true] } })
  expect(await holder('a')).toBeUndefined()
})

it('a limit applies to each key of a list', async () => {
  const { client } = createClientFixture()
  const take = async (...keys: string[]) => (await client().tryAcquire(keys, { limit: 2 })) !== null
  expect([await take('a', 'b'), await take('b', 'c'), await take('a', 'b'), await take('a', 'c')]).toEqual([
    true,
    true,
    false,
    true,
  ])
})

it.each([
  ['1,001 keys', Array.from({ length: 1_001 }, (_, i) => `k${i}`)],
  ['an invalid key', ['a', 'b\0']],
])('a list with %s is refused before anything is sent', async (_, keys) => {
  const { client, net } = createClientFixture()
  await expect(client().acquire(keys)).rejects.toMatchObject({ code: 'INVALID_ARGUMENT' })
  expect(net.calls).toEqual([])
})

it('an empty list is held without a request, and follows the signal and the close of the client', async () => {
  const { client, net } = createClientFixture()
  const [leases, controller] = [client(), new AbortController()]
  expect(await leases.hold([], ({ keys, held }) => [keys, held])).toEqual([[], true])
  const set = await leases.acquire([], { signal: controller.signal })
  controller.abort('enough')
  expect(set.signal.reason).toBe('enough')
  await expect(leases.acquire([], { signal: controller.signal })).rejects.toBe('enough')
  expect(net.calls).toEqual([])
  await leases.close()
  await expect(leases.acquire([])).rejects.toMatchObject({ code: 'CLOSED' })
})

it('a list whose signal aborts just as the first key is granted rejects, and releases that key', async () => {
  const { clock, client, readHolder: holder } = createClientFixture()
  const controller = new AbortController()
  const leases = client({ onEvent: ({ type }) => type === 'acquired' && controller.abort('enough') })
  const wait = track(leases.acquire(['a', 'b'], { signal: controller.signal }))
  await clock.settle()
  expect([wait.error(), await holder('a'), await holder('b')]).toEqual(['enough', undefined, undefined])
})
