// Faults of observed expiry that the simulation has found, each as the shortest story that shows it.
import { describe, expect, it } from 'vitest'
import { createLeases, StoreError } from '../../../../src/index.js'
import { memoryCapabilities } from '../../../../src/stores/memory/leases/store.js'
import type { RecordSnapshot } from '../../../../src/stores/shared/versioned/backend.js'
import { createVersionedStore } from '../../../../src/stores/shared/versioned/store.js'
import { seededRandom, VirtualClock } from '../../../../src/testing/index.js'
import { VersionedRegister } from '../../../../src/testing/versioned-register.js'

const TTL_MS = 1_000

it('a grant that is repeated is a heartbeat: others may have seen the first one long before', async () => {
  const clock = new VirtualClock()
  const register = new VersionedRegister()
  const open = () =>
    createVersionedStore({
      name: 'register',
      capabilities: { ...memoryCapabilities, clock: 'observed', fair: false, tokenFloor: false },
      backend: register.connect(),
      clock,
      random: seededRandom(1),
    })
  const ask = (claim: string) => ({ key: 'k', claim, holder: claim, ttlMs: TTL_MS })
  await open().acquire(ask('a')) // granted by a reply that its caller never saw
  const other = open()
  expect(await other.acquire(ask('b'))).toMatchObject({ is: 'held' })

  await clock.advance(0.9 * TTL_MS)
  const repeated = await open().acquire(ask('a'))
  expect(repeated).toMatchObject({ is: 'granted', ttlMs: TTL_MS })
  await clock.advance(0.9 * TTL_MS) // Its caller considers itself the holder.
  expect(await other.acquire(ask('b'))).toMatchObject({ is: 'held', because: 'held' })
})

it('a waiter whose watch has missed a write takes over from a dead holder all the same (G8)', async () => {
  const clock = new VirtualClock()
  const register = new VersionedRegister()
  const store = createVersionedStore({
    name: 'register',
    capabilities: { ...memoryCapabilities, clock: 'observed', fair: false, tokenFloor: false },
    backend: {
      ...register.connect(),
      async *watch(key, signal) {
        yield register.read(key)
        await new Promise((resolve) => signal.addEventListener('abort', resolve))
      },
    },
    clock,
    random: seededRandom(1),
  })
  const others = createVersionedStore({
    name: 'others',
    capabilities: store.capabilities,
    backend: register.connect(),
    clock,
  })
  const first = { key: 'k', claim: 'a', holder: 'a', ttlMs: TTL_MS, token: 0 }
  await others.acquire(first)
  const waiting = createLeases({ store, clock }).acquire('k', { ttlMs: TTL_MS, waitMs: Number.POSITIVE_INFINITY })
  await clock.advance(0.3 * TTL_MS) // the watch is in place, and hears of nothing that comes now
  await others.release(first)
  await others.acquire({ ...first, claim: 'b', holder: 'b' }) // and dies

  const diedMs = clock.monoMs()
  const lease = await clock.advanceUntil(waiting)
  expect(lease.held).toBe(true)
  expect(clock.monoMs() - diedMs).toBeLessThan(2.5 * TTL_MS)
})

it('a record that goes back to an older state, as after a power failure, begins the wait anew (G1)', async () => {
  const clock = new VirtualClock()
  const register = new VersionedRegister()
  const engine = register.connect()
  const lost = new Map<string, RecordSnapshot | null>()
  const capabilities = { ...memoryCapabilities, clock: 'observed' as const, fair: false, tokenFloor: false }
  const holder = createVersionedStore({ name: 'holder', capabilities, backend: engine, clock })
  const records = { ...engine, read: async (key: string) => lost.get(key) ?? register.read(key) }
  const other = createVersionedStore({ name: 'other', capabilities, backend: records, clock })
  const mine = { key: 'k', claim: 'a', holder: 'a', ttlMs: TTL_MS }
  const ask = () => other.acquire({ key: 'k', claim: 'b', holder: 'b', ttlMs: TTL_MS })
  await holder.acquire(mine)
  const before = register.read('k')
  await ask()
  await clock.advance(0.9 * TTL_MS)
  await holder.renew([mine])
  await ask()

  await clock.advance(0.5 * TTL_MS) // The holder relies on a renewal that the backend then forgets
  lost.set('k', before)
  expect(await ask()).toMatchObject({ is: 'held', remainingMs: TTL_MS })
})

it("if the server does not tell its time, the machine's clock decides that a holder looks dead", async () => {
  const clock = new VirtualClock()
  const register = new VersionedRegister()
  const capabilities = { ...memoryCapabilities, clock: 'observed' as const, fair: false, tokenFloor: false }
  const holder = createVersionedStore({ name: 'holder', capabilities, backend: register.connect(), clock })
  await holder.acquire({ key: 'k', claim: 'a', holder: 'a', ttlMs: TTL_MS })
  const found = { ...(register.read('k') as RecordSnapshot), writtenAtMs: clock.wallMs() }
  await clock.advance(10 * TTL_MS)
  const askWith = (serverTimeMs: () => Promise<number>) => {
    const records = { ...register.connect(), read: async () => found, serverTimeMs }
    const store = createVersionedStore({ name: 'other', capabilities, backend: records, clock })
    return store.acquire({ key: 'k', claim: 'b', holder: 'b', ttlMs: TTL_MS })
  }
  const answer = await askWith(() => Promise.reject(new Error('refused')))
  expect(answer).toEqual(await askWith(async () => clock.wallMs()))
  expect(answer).not.toEqual(await askWith(async () => found.writtenAtMs))
})

/** A key that `a` holds, and an operator whose first write has the fate `firstWrite`. */
async function revoking(firstWrite: (write: () => Promise<unknown>, handOver: () => Promise<void>) => Promise<void>) {
  const clock = new VirtualClock()
  const records = new VersionedRegister().connect()
  const capabilities = { ...memoryCapabilities, clock: 'observed' as const, fair: false, tokenFloor: false }
  const holders = createVersionedStore({ name: 'holders', capabilities, backend: records, clock })
  const acquire = (claim: string) => holders.acquire({ key: 'k', claim, holder: claim, ttlMs: TTL_MS })
  async function handOver(): Promise<void> {
    await holders.release({ key: 'k', claim: 'a', holder: 'a', token: 1 })
    await acquire('b')
  }
  let writes = 0
  const write: typeof records.write = async (...args) => {
    if (++writes > 1) return records.write(...args)
    await firstWrite(() => records.write(...args), handOver)
    return undefined // a conflict
  }
  await acquire('a')
  const operator = createVersionedStore({ name: 'operator', capabilities, backend: { ...records, write }, clock })
  return { holders, operator, handOver }
}

const lost = new StoreError('the response was lost', { outcome: 'unknown' })

describe.each([{ force: false }, { force: true }])('a revocation with %o', (options) => {
  it.each([
    { fate: 'its response was lost', isApplied: true, error: lost },
    { fate: 'its request was lost', isApplied: false, error: lost },
    { fate: 'a proxy has repeated its write', isApplied: true, error: undefined },
  ])('leaves the next holder alone if $fate', async ({ isApplied, error }) => {
    const { holders, operator } = await revoking(async (write, handOver) => {
      if (isApplied) await write()
      await handOver()
      if (error) throw error
    })
    expect(await operator.revoke('k', options)).toMatchObject({ holder: 'a', revoked: false })
    expect(await holders.inspect('k')).toMatchObject({ state: 'held', holder: 'b', revoked: false })
  })

  it('reaches the present holder, although its request was lost and the process last saw an earlier one', async () => {
    const { holders, operator, handOver } = await revoking(() => Promise.reject(lost))
    await operator.inspect('k')
    await handOver()
    expect(await operator.revoke('k', options)).toMatchObject({ holder: 'b' })
    expect(await holders.renew([{ key: 'k', claim: 'b', ttlMs: TTL_MS }])).toEqual([{ is: 'lost', reason: 'revoked' }])
  })
})
