// @module-tag unit
// An operation whose row is locked is retried, but not until its timeout: a response that came too late would leave the
// outcome unknown. The last quarter of the timeout is reserved, but at least 100 ms and at most 1 s.
import { describe, expect, it } from 'vitest'
import { Batcher } from '../../../../src/stores/shared/batcher.js'
import { LeaseBatcher, runUnbatched } from '../../../../src/stores/shared/sql/batches.js'
import { VirtualClock } from '../../../../src/testing/index.js'

it.each([
  [300, 100],
  [2_000, 500],
  [10_000, 1_000],
])('a call with a timeout of %i ms stops retrying a locked row %i ms early', async (timeoutMs, reservedMs) => {
  const clock = new VirtualClock()
  const deadlineMs = clock.monoMs() + timeoutMs
  const attemptMs = 10
  const alwaysLocked = { clock, seeLocks: 'pg_locks', isLocked: () => true }

  const release = runUnbatched(alwaysLocked, 'a release', { timeoutMs }, () => clock.advance(attemptMs))

  await expect(release).rejects.toMatchObject({ outcome: 'none' })
  expect(deadlineMs - clock.monoMs()).toSatisfy((leftMs: number) => Math.abs(leftMs - reservedMs) <= attemptMs)
})

describe('on a slow server where another process locks each row for a moment', () => {
  const call = { timeoutMs: 750, lateMs: 2_250 }

  /** The first statement reports every row as locked. Retries run one at a time, and take 100 ms each. */
  function setUp(firstStatementMs: number) {
    const clock = new VirtualClock()
    const answerAfter = (ms: number, reply: string) => (keys: readonly string[]) =>
      new Promise<string[]>((resolve) => clock.setTimer(ms, () => resolve(keys.map(() => reply))))
    const options = { clock, keyOf: (key: string) => key, isPerKeyError: () => false, slowStatements: 0 }
    const retries = new Batcher({ ...options, batchMax: 1, send: answerAfter(100, 'granted') })
    const leases = new LeaseBatcher<string, string>(
      { clock, seeLocks: 'pg_locks', isLocked: (reply) => reply === 'locked' },
      {
        label: 'an acquire',
        batcher: new Batcher({ ...options, send: answerAfter(firstStatementMs, 'locked') }),
        resend: (key, retryCall) => retries.run(key, retryCall),
      },
    )

    return async (keyCount: number, lockRetryMs?: number) => {
      const keys = Array.from({ length: keyCount }, (_, index) => `key-${index}`)
      const replies = keys.map((key) => leases.run(key, call, (reply) => reply, lockRetryMs).catch(() => 'failed'))
      await clock.advance(call.timeoutMs + call.lateMs)
      return Promise.all(replies)
    }
  }

  it('a retry may wait behind other retries while the caller still accepts a late answer', async () => {
    const send = setUp(100)

    expect(await send(12)).toEqual(Array(12).fill('granted'))
  })

  it('a row is retried once even if the first statement took nearly all of the timeout', async () => {
    const send = setUp(700)

    expect(await send(1)).toEqual(['granted'])
  })

  it('a renewal that shares its call gives up early, so that it does not delay the others', async () => {
    const send = setUp(100)

    expect(await send(5, 250)).toEqual(['granted', 'granted', 'granted', 'failed', 'failed'])
  })
})
