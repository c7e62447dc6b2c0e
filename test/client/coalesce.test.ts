// `coalesce`: callers share the result of one run. A caller that arrives during a run gets the next one.
import { describe, expect, it } from 'vitest'
import { LeaseHeldError, noRetry } from '../../src/index.js'
import { createAsyncStorage } from '../async-storage.js'
import { createClientFixture, createGate, track } from './fixture.js'

describe('coalesce', () => {
  it('one run serves all callers that arrived before it started, and later callers get the next', async () => {
    const { clock, memory, client } = createClientFixture()
    await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 1_000 })
    const leases = client()
    const works = [createGate<string>(), createGate<string>()]
    let runs = 0
    const work = () => works[runs++]?.promise
    const early = Array.from({ length: 100 }, () => track(leases.coalesce('k', work)))
    await clock.advance(2_000)
    expect(runs).toBe(1)
    const later = [track(leases.coalesce('k', work)), track(leases.coalesce('k', work))]
    works[0]?.open('first')
    await clock.advance(100)
    expect(early.every(({ value }) => value() === 'first')).toBe(true)
    expect([runs, later[0]?.state()]).toEqual([2, 'waiting'])
    works[1]?.open('second')
    await clock.advance(100)
    expect(later.map(({ value }) => value())).toEqual(['second', 'second'])
    expect((await memory.inspect('k'))?.changes).toBe(3)
  })

  it('runs for different keys are independent', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const both = Promise.all(['a', 'b'].map((key) => leases.coalesce(key, ({ key: name }) => name)))
    expect(await clock.advanceUntil(both)).toEqual(['a', 'b'])
  })

  it('all callers of a run get its error, and later callers do not', async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const mine = new Error('mine')
    const all = [1, 2, 3].map(() => track(leases.coalesce('k', () => Promise.reject(mine))))
    await clock.settle()
    for (const { error } of all) expect(error()).toBe(mine)
    expect(await leases.coalesce('k', () => 7)).toBe(7)
  })

  it("a caller's signal ends only its own wait", async () => {
    const { clock, client } = createClientFixture()
    const leases = client()
    const work = createGate<number>()
    const controller = new AbortController()
    const leaving = track(leases.coalesce('k', { signal: controller.signal }, () => work.promise))
    const staying = track(leases.coalesce('k', () => work.promise))
    await clock.settle()
    const why = new Error('mine')
    controller.abort(why)
    await clock.settle()
    expect([leaving.error(), staying.state()]).toEqual([why, 'waiting'])
    work.open(1)
    await clock.settle()
    expect(staying.value()).toBe(1)
  })

  it('each caller waits for its own waitMs', async () => {
    const { clock, memory, client } = createClientFixture()
    const leases = client()
    for (const [key, first, second] of [
      ['a', 100, 10_000],
      ['b', 10_000, 100],
    ] as const) {
      await memory.acquire({ key, claim: 'c', holder: 'other', ttlMs: 1_000 })
      const startMs = clock.monoMs()
      const waits = [first, second].map((waitMs) => track(leases.coalesce(key, { waitMs }, () => 'done')))
      await clock.advance(100)
      const [hasty, patient] = first < second ? waits : waits.reverse()
      expect(hasty?.error()).toMatchObject({ code: 'LEASE_HELD', holder: 'other', waitedMs: 100 })
      await clock.advance(startMs + 1_001 - clock.monoMs())
      expect(patient?.value()).toBe('done')
    }
  })

  it('each caller follows its own retry policy', async () => {
    const { clock, memory, client } = createClientFixture()
    await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 1_000 })
    const leases = client()
    const patient = track(leases.coalesce('k', () => 'done'))
    await clock.settle()
    await expect(leases.coalesce('k', { retry: noRetry }, () => 'done')).rejects.toBeInstanceOf(LeaseHeldError)
    await clock.advance(1_001)
    expect(patient.value()).toBe('done')
  })

  it('callers of coalesce do not count towards maxLocalWaiters', async () => {
    const { clock, memory, client } = createClientFixture()
    await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 1_000 })
    const leases = client({ maxLocalWaiters: 1 })
    const all = Array.from({ length: 10 }, () => track(leases.coalesce('k', () => 'done')))
    await clock.settle()
    const alone = track(leases.acquire('k'))
    await clock.advance(1_001)
    expect(all.every(({ value }) => value() === 'done')).toBe(true)
    expect(alone.state()).toBe('resolved')
  })

  it('a run is cancelled when its last caller leaves, and a later caller starts a new one', async () => {
    const { clock, memory, client } = createClientFixture()
    await memory.acquire({ key: 'k', claim: 'c', holder: 'other', ttlMs: 60_000 })
    const leases = client()
    const controllers = [new AbortController(), new AbortController()]
    const all = controllers.map(({ signal }) => track(leases.coalesce('k', { signal }, () => 'never')))
    await clock.advance(100)
    for (const controller of controllers) controller.abort(new Error('mine'))
    const fresh = track(leases.coalesce('k', () => 'fresh'))
    await clock.settle()
    expect(all.map(({ state: is }) => is())).toEqual(['rejected', 'rejected'])
    await memory.revoke('k', { force: true })
    await clock.advance(1_000)
    expect(fresh.value()).toBe('fresh')
  })

  it('running work is aborted when its last caller leaves', async () => {
    const { clock, client } = createClientFixture()
    const controller = new AbortController()
    let reason: unknown
    const all = client().coalesce('k', { signal: controller.signal }, async ({ signal }) => {
      await new Promise((resolve) => signal.addEventListener('abort', resolve))
      reason = signal.reason
    })
    const asked = track(all)
    await clock.settle()
    const why = new Error('mine')
    controller.abort(why)
    await clock.settle()
    expect([asked.error(), reason]).toEqual([why, why])
  })
})

it.each([
  ['coalesce', false],
  ['hold', false],
  ['hold', true],
] as const)(
  'behind %s (local handover: %s), the work runs in the async context of a caller that waits',
  async (method, localHandover) => {
    const { clock, client, sleep } = createClientFixture({ localHandover })
    const leases = client()
    const requests = createAsyncStorage<string>()
    const work = () => sleep(100).then(() => requests.getStore())
    void requests.run('earlier', () => leases[method as 'hold']('k', work))
    if (!localHandover) await clock.settle()
    const controller = new AbortController()
    track(requests.run('aborted', () => leases.coalesce('k', { signal: controller.signal }, work)))
    const seen = requests.run('waiting', () => leases.coalesce('k', work))
    controller.abort()
    expect(await clock.advanceUntil(seen)).toBe('waiting')
    requests.disable()
  },
)
