// `once` over a network that loses requests and replies.
import { describe, expect, it } from 'vitest'
import { sleep } from '../../src/core/sleep.js'
import type { Records } from '../../src/idempotency/contract.js'
import { NotRecordedError, once, UnknownOutcomeError } from '../../src/idempotency/index.js'
import { StoreError } from '../../src/index.js'
import { captureWarningsWithCode } from '../core/expected-warnings.js'
import { createOnceFixture, createPendingWork, FINGERPRINT, KEY, trackPromise } from './fixture.js'

const never = () => {
  throw new Error('must not run')
}

it('1,000 keys at once run once each on records that need five seconds to claim them, and as long to store the results', async () => {
  const { clock, memory } = createOnceFixture()
  let freeAtMs = 0
  const served = async <Answer>(answer: () => Promise<Answer>) => {
    freeAtMs = Math.max(freeAtMs, clock.monoMs()) + 5
    await sleep(clock, freeAtMs - clock.monoMs())
    return await answer()
  }
  const records: Records = {
    ...memory,
    begin: (request) => served(() => memory.begin(request)),
    finish: (run, end, retentionMs) => served(() => memory.finish(run, end, retentionMs)),
  }
  let runs = 0
  const results = Array.from({ length: 1_000 }, (_, i) =>
    trackPromise(once(records, { key: `k${i}`, fingerprint: FINGERPRINT, clock }, () => ++runs)),
  )
  await clock.advance(10_000)
  expect(results.filter(({ state }) => state === 'done')).toHaveLength(1_000)
  expect(runs).toBe(1_000)
})

it.each([
  [64, false],
  [512, true],
])('at most %i claims are in flight on fast records (batches: %s)', async (expected, batches) => {
  const { clock, memory } = createOnceFixture()
  let [inFlight, most] = [0, 0]
  const records: Records = {
    ...memory,
    capabilities: { ...memory.capabilities, batches },
    async begin(request) {
      most = Math.max(most, ++inFlight)
      await sleep(clock, 1)
      inFlight--
      return await memory.begin(request)
    },
  }
  const run = (_: unknown, i: number) => once(records, { key: `k${i}`, fingerprint: FINGERPRINT, clock }, () => i)
  await clock.advanceUntil(Promise.all(Array.from({ length: 1_200 }, run)))
  expect(most).toBe(expected)
})

it.each([2_300, 9_000])(
  'with answers %i ms late, a run is claimed, kept beyond its ttl and recorded',
  async (lateMs) => {
    const { clock, memory } = createOnceFixture()
    const late = <Answer>(answer: Promise<Answer>) => sleep(clock, lateMs).then(() => answer)
    let renewals = 0
    const records: Records = {
      ...memory,
      begin: (request) => late(memory.begin(request)),
      extend: (run, ttlMs, retentionMs) => late(memory.extend(run, ttlMs, retentionMs)).finally(() => renewals++),
      finish: (run, end, retentionMs) => late(memory.finish(run, end, retentionMs)),
    }
    const options = { key: 'k', fingerprint: FINGERPRINT, clock }
    const work = ({ signal }: { signal: AbortSignal }) => sleep(clock, 150_000).then(() => signal.aborted)
    expect(await clock.advanceUntil(once(records, options, work), 200_000)).toBe(false)
    expect(renewals).toBeLessThanOrEqual(12 * Math.ceil(lateMs / 2_000))
    expect(await clock.advanceUntil(once(records, options, never))).toBe(false)
  },
)

describe('a network that loses things', () => {
  it('a claim whose reply was lost is asked for once more, and runs once', async () => {
    const world = createOnceFixture()
    world.networkOutcome = (operation, call) => (operation === 'begin' && call === 1 ? 'reply lost' : 'passes')
    const result = world.run(({ attempt }) => attempt)
    await world.clock.advance(2_100)
    expect(await result).toBe(1)
  })

  it('a claim that goes unanswered twice is withdrawn and does not block the key', async () => {
    const world = createOnceFixture()
    world.networkOutcome = (operation) => (operation === 'begin' ? 'reply lost' : 'passes')
    const result = trackPromise(world.run(never))
    await world.clock.advance(17_000)
    expect(result.error).toBeInstanceOf(StoreError)
    world.networkOutcome = () => 'passes'
    expect(await world.run(() => 1)).toBe(1)
  })

  it('a failed withdrawal is retried, so that the claim does not look like an unknown run', async () => {
    const world = createOnceFixture()
    world.networkOutcome = (operation) => (operation === 'begin' ? 'reply lost' : 'refused')
    const result = trackPromise(world.run(never, { callTimeoutMs: 2_000 }))
    await world.clock.advance(10_000)
    expect(result.error).toBeInstanceOf(StoreError)
    world.networkOutcome = () => 'passes'
    await world.clock.advance(30_000)
    expect(world.clock.keepsAlive).toBe(false)
    expect(await world.run(({ afterUnknown }) => afterUnknown)).toBe(false)
  })

  it('a claim whose reply was lost stays unknown when the repeat certainly did nothing (G13)', async () => {
    const world = createOnceFixture()
    world.networkOutcome = (operation, call) =>
      operation !== 'begin' ? 'passes' : call === 1 ? 'reply lost' : 'refused'
    const result = trackPromise(world.run(never, { callTimeoutMs: 2_000 }))
    await world.clock.advance(5_000)
    expect(result.error).toMatchObject({ code: 'STORE_ERROR', outcome: 'unknown', cause: { outcome: 'none' } })
    expect(world.sent.withdraw).toBe(1)
  })

  it('a refusal of the store is reported at once, and the work does not run', async () => {
    const world = createOnceFixture()
    world.networkOutcome = () => 'refused'
    await expect(world.run(never)).rejects.toMatchObject({ code: 'STORE_ERROR', outcome: 'none' })
    expect(world.sent.withdraw).toBe(0)
  })

  it('of a failure, asked for again after another run has begun, leaves the caller the error of the work', async () => {
    const world = createOnceFixture()
    world.networkOutcome = (operation, call) => (operation === 'finish' && call === 1 ? 'reply lost' : 'passes')
    const first = trackPromise(world.run(() => Promise.reject(new Error('no money'))))
    await world.clock.settle()
    const { work } = createPendingWork<number>()
    void world.run(work).catch(() => {})
    await world.clock.advance(10_000)
    expect(first.error).toMatchObject({ message: 'no money' })
  })

  it('a record whose reply was lost is sent again', async () => {
    const world = createOnceFixture()
    world.networkOutcome = (operation, call) => (operation === 'finish' && call < 3 ? 'reply lost' : 'passes')
    const result = world.run(() => 1)
    await world.clock.advance(10_000)
    expect(await result).toBe(1)
    expect(await world.run(never)).toBe(1)
  })

  it('a record that never gets through is an error that has the outcome', async () => {
    const world = createOnceFixture()
    world.networkOutcome = (operation) => (operation === 'finish' ? 'request lost' : 'passes')
    const result = trackPromise(world.run(() => 'paid'))
    await world.clock.advance(60_000)
    expect(result.error).toBeInstanceOf(NotRecordedError)
    expect(result.error).toMatchObject({ key: KEY, outcome: { is: 'returned', value: 'paid' } })
    world.networkOutcome = () => 'passes'
    await expect(world.run(never)).rejects.toBeInstanceOf(UnknownOutcomeError)
  })

  it('the error of the work is not hidden by a store that does not answer', async () => {
    const warnings = captureWarningsWithCode('HOLDFAST_KEY_NOT_FREED')
    const world = createOnceFixture()
    world.networkOutcome = (operation) => (operation === 'finish' ? 'request lost' : 'passes')
    const result = trackPromise(world.run(() => Promise.reject(new Error('no'))))
    await world.clock.advance(60_000)
    expect(result.error).toMatchObject({ message: 'no' })
    expect(warnings).toEqual([expect.stringContaining('the key could not be freed')])
  })

  it('a signal that has aborted before sends nothing', async () => {
    const world = createOnceFixture()
    const reason = new Error('stop')
    await expect(world.run(never, { signal: AbortSignal.abort(reason) })).rejects.toBe(reason)
    expect(world.sent.begin).toBe(0)
  })

  it('an abort while the claim is on its way runs nothing, and frees the key', async () => {
    const world = createOnceFixture()
    const controller = new AbortController()
    const result = trackPromise(world.run(never, { signal: controller.signal }))
    controller.abort(new Error('gone'))
    await world.clock.settle()
    expect(result.error).toMatchObject({ message: 'gone' })
    expect(await world.run(() => 1)).toBe(1)
  })
})

it('a claim that the records report as withdrawn fails with the outcome `none`, and runs nothing', async () => {
  const { clock, memory } = createOnceFixture()
  const begin: Records['begin'] = async (request) => {
    await memory.begin(request)
    await memory.withdraw(request)
    return await memory.begin(request)
  }
  const running = once({ ...memory, begin }, { key: KEY, fingerprint: FINGERPRINT, clock }, never)
  await expect(running).rejects.toMatchObject({ outcome: 'none', message: expect.stringContaining('was withdrawn') })
})
